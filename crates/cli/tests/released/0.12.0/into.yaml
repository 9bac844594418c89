# Generated from into-rules.yaml and into-source.yaml. Make your changes there, and run this again with --against and --output:
#   idempotency envoy-snippet into-rules.yaml --into into-source.yaml --module dist/idempotency.wasm
# A shop's own Envoy, before it has the filter.
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    per_connection_buffer_limit_bytes: 2097152
    traffic_direction: INBOUND
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              # Searches are POSTs, and may be repeated.
              - match: { prefix: /search }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
              - match: { prefix: / }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
                metadata:
                  filter_metadata:
                    idempotency_execution:
                      execution: detached
                      route_id: pinned-cb9b572cfddb665b-8631132b8f2aa79e
            request_headers_to_remove:
            - x-idempotency-execution-route-id
            - x-idempotency-execution-cluster
            - x-idempotency-execution-client
            - x-idempotency-execution-internal
            - x-idempotency-execution-scheme
            - x-idempotency-execution-route
          http_filters:
          - name: idempotency_context
            # Tells the execution listener which route and cluster Envoy has chosen, and who the client is. It replaces what a client
            # sends under these names, and the route table removes them again.
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
              extension_config: { name: gate, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.Composite } }
              xds_matcher:
                matcher_list: &uncovered-ec62e33b4b4b31fc
                  # The requests that no rule can cover. `idempotency validate` checks that.
                  matchers:
                  - on_match:
                      action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } }
                    predicate:
                      and_matcher:
                        predicate:
                        - or_matcher:
                            predicate:
                            - single_predicate:
                                input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: ":method" } }
                                value_match: { safe_regex: { google_re2: {}, regex: 'GET|HEAD|OPTIONS' } }
                            - and_matcher:
                                predicate:
                                - not_matcher:
                                    single_predicate:
                                      input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: ":path" } }
                                      value_match: { prefix: "/payments", ignore_case: true }
                                - not_matcher:
                                    single_predicate:
                                      input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: "idempotency-key" } }
                                      value_match: { safe_regex: { google_re2: {}, regex: '.*' } }
                                # Any other path, such as /x/../y or /%79, may be another spelling of a covered one.
                                - single_predicate:
                                    input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: ":path" } }
                                    value_match: { safe_regex: { google_re2: {}, regex: '(/[\w-][\w.-]*)*/?(\?.*)?' } }
                        # After an internal redirect, a request of any method and path may have a claim.
                        - not_matcher:
                            single_predicate:
                              input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: "x-envoy-original-url" } }
                              value_match: { prefix: "http", ignore_case: true }
                on_no_match:
                  action:
                    name: run
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.ExecuteFilterAction
                      typed_config:
                        name: gated
                        typed_config:
                          "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                          mutations:
                            request_mutations:
                            - remove: x-idempotency-execution-route-id
                            - append: { header: { key: x-idempotency-execution-route-id, value: "%METADATA(ROUTE:idempotency_execution:route_id)%" } }
                            - remove: x-idempotency-execution-cluster
                            - append: { header: { key: x-idempotency-execution-cluster, value: "%UPSTREAM_CLUSTER_RAW%" } }
                            - remove: x-idempotency-execution-client
                            - append: { header: { key: x-idempotency-execution-client, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" } }
                            - remove: x-idempotency-execution-internal
                            - append: { header: { key: x-idempotency-execution-internal, value: "%REQ(x-envoy-internal)%" } }
                            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-scheme, value: "%REQ(:scheme)%" } }
          - name: idempotency
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
              xds_matcher:
                matcher_list: *uncovered-ec62e33b4b4b31fc
              extension_config:
                name: idempotency
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
                  config:
                    name: idempotency
                    root_id: idempotency
                    # Required: the filter holds the request's head while it reads the body. Without it, covered requests
                    # fail after body_timeout.
                    allow_on_headers_stop_iteration: true
                    # After a crash the worker gets a new VM. Never use FAIL_OPEN: requests would run unprotected.
                    failure_policy: FAIL_RELOAD
                    vm_config:
                      # A VM that no other plugin shares and can crash. The embedded store belongs to this id.
                      vm_id: idempotency
                      runtime: envoy.wasm.runtime.v8
                      code:
                        local: { filename: "dist/idempotency.wasm" }
                    configuration:
                      "@type": type.googleapis.com/google.protobuf.StringValue
                      # docs/reference/settings.md describes every field; `idempotency validate` checks them.
                      value: |
                        {
                          "store": { "shared_data": { "max_records": 1152000, "max_bytes": 1751121920 } },
                          "execute_cluster": "idempotency-execute",
                          "rules": [
                            {
                              "name": "payments",
                              "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/payments" } },
                              "scope": [{ "header": "x-account-id" }],
                              "fingerprint": { "authority": "host" },
                              "execution": "detached",
                              "respond_timeout": "30s",
                              "execute_timeout": "2m",
                              "in_flight": "wait",
                              "wait_timeout": "30s",
                              "on_abandoned": "retain"
                            }
                          ],
                          "execute_if": [
                            {
                              "equals": "detached",
                              "property": [
                                "xds",
                                "route_metadata",
                                "filter_metadata",
                                "idempotency_execution",
                                "execution"
                              ]
                            }
                          ]
                        }
          - name: idempotency_once
            # The rare claimed request that can't be detached gets no retry. The router takes this header over any policy, and removes it.
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
              extension_config: { name: gate, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.Composite } }
              xds_matcher:
                matcher_list:
                  matchers:
                  - predicate:
                      or_matcher:
                        predicate:
                        - single_predicate:
                            input: { name: state, typed_config: { "@type": type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.FilterStateInput, key: wasm.idempotency.claimed } }
                            value_match: { safe_regex: { google_re2: {}, regex: "true" } }
                        - single_predicate:
                            input: { name: state, typed_config: { "@type": type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.FilterStateInput, key: wasm.idempotency } }
                            value_match: { safe_regex: { google_re2: {}, regex: "(executing|unprotected).*" } }
                    on_match:
                      action:
                        name: run
                        typed_config:
                          "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.ExecuteFilterAction
                          typed_config:
                            name: gated
                            typed_config:
                              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                              mutations:
                                request_mutations:
                                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-envoy-max-retries, value: "0" } }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          early_header_mutation_extensions:
          - name: idempotency_own_headers
            # No client may send these.
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
              mutations:
              - remove: x-idempotency-attempt
              - remove: idempotency-protection
              - remove: x-idempotency-needs-body
  - name: idempotency_execute
    internal_listener: {}
    # The main listener has admitted the request. To shed it here would block its key.
    bypass_overload_manager: true
    # The filter has limited the size of a body. A retry or a transcoder needs all of it in the buffer.
    per_connection_buffer_limit_bytes: 268435456
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: idempotency_execute
          # The main listener has set the request id and the forwarding headers.
          generate_request_id: false
          forward_client_cert_details: ALWAYS_FORWARD_ONLY
          # The main listener decides what the client gets as `server`.
          server_header_transformation: PASS_THROUGH
          # Keep it above every execute_timeout, as in the main listener.
          stream_idle_timeout: 130s
          # It accepts all that the main listener has accepted, with the headers that filters have added since.
          max_request_headers_kb: 8192
          common_http_protocol_options: { max_headers_count: 10000 }
          http_protocol_options: { enable_trailers: true }
          # A truncated response shows when its connection closes.
          delayed_close_timeout: 0s
          # A request has its client's address again. It counts as internal, so that Envoy removes no header a second time.
          original_ip_detection_extensions:
          - name: client_address
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.http.original_ip_detection.custom_header.v3.CustomHeaderConfig
              header_name: x-idempotency-execution-client
              allow_extension_to_set_address_as_trusted: true
          internal_address_config:
            cidr_ranges: [{ address_prefix: 0.0.0.0, prefix_len: 0 }, { address_prefix: "::", prefix_len: 0 }]
          # Envoy derives :scheme from x-forwarded-proto here. execution_report puts that header back.
          early_header_mutation_extensions:
          - name: client_scheme
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
              mutations:
              - remove: x-idempotency-execution-proto
              - append: { header: { key: x-idempotency-execution-proto, value: "%REQ(x-forwarded-proto)%" } }
              - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-forwarded-proto, value: "%REQ(x-idempotency-execution-scheme)%" } }
          http_filters:
          # Tells the filter how the execution ended. It stands first, so that it sees every response, and removes what
          # the service sends under these names. The filter removes the headers again.
          - name: execution_report
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                request_mutations:
                - remove: x-envoy-internal
                - append: { header: { key: x-envoy-internal, value: "%REQ(x-idempotency-execution-internal)%" } }
                - remove: x-forwarded-proto
                - append: { header: { key: x-forwarded-proto, value: "%REQ(x-idempotency-execution-proto)%" } }
                - remove: x-idempotency-execution-proto
                # That of the hop. The router sets its own.
                - remove: x-envoy-expected-rq-timeout-ms
                response_mutations:
                # With a length, HTTP/1.1 can't carry trailers. The client gets the length of the body.
                - remove: content-length
                - remove: x-idempotency-execution-details
                - remove: x-idempotency-execution-attempts
                - remove: x-idempotency-execution-redirected
                - remove: x-idempotency-execution-server
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-details, value: "%RESPONSE_CODE_DETAILS%" } }
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-attempts, value: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%" } }
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-redirected, value: "%FILTER_STATE(num_internal_redirects:PLAIN)%" } }
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-server, value: "%RESP(server)%" } }
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-attempts, value: "%DYNAMIC_METADATA(idempotency_retry_guard:attempts)%" } }
                - append: { header: { key: x-idempotency-execution-attempts, value: "bytes=%UPSTREAM_WIRE_BYTES_SENT%" } }
                # How long the service took, without the wait for a connection. A slow 503 or 408 may follow a charge.
                - append: { header: { key: x-idempotency-execution-attempts, value: "ms=%COMMON_DURATION(US_TX_END:US_RX_BEG:ms)% %COMMON_DURATION(US_TX_END:US_RX_END:ms)%" } }
                # What the route has rewritten, so that the filter recognizes a second filter's refusal of this request.
                - append: { header: { key: x-idempotency-execution-attempts, value: "target=%REQ(:AUTHORITY):255% %REQ(:PATH):1024%" } }
          # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
          - name: idempotency_attempts
            # The routes below retry only what has not run, so only the last attempt counts.
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.set_metadata.v3.Config
              metadata: [{ metadata_namespace: idempotency_retry_guard, value: { attempts: "1" } }]
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            request_headers_to_remove:
            - x-idempotency-execution-route-id
            - x-idempotency-execution-cluster
            - x-idempotency-execution-client
            - x-idempotency-execution-internal
            - x-idempotency-execution-scheme
            - x-idempotency-execution-route
            name: idempotency_pinned
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - name: idempotency_pause
                # `restart-service --payments-only` sets this runtime key to 100 while the service restarts.
                match:
                  prefix: /
                  headers: [{ name: x-idempotency-execution-cluster, string_match: { exact: "shop" } }]
                  runtime_fraction:
                    runtime_key: "idempotency.pause.shop"
                    default_value: { numerator: 0, denominator: HUNDRED }
                # It then waits until the cluster's circuit breaker for priority HIGH is idle, which counts all payments that have passed.
                metadata: { filter_metadata: { idempotency_pause: { counted_cluster: "shop" } } }
                direct_response: { status: 503, body: { inline_string: "the service is restarting" } }
                response_headers_to_add: [{ header: { key: x-idempotency-paused, value: "true" } }]
              - match:
                  prefix: /
                  headers:
                  - name: x-idempotency-execution-route-id
                    string_match: { exact: "pinned-cb9b572cfddb665b-8631132b8f2aa79e" }
                route:
                  cluster: shop
                  timeout: 119.9s
                  retry_policy:
                    retry_on: "connect-failure,refused-stream,reset-before-request"
                    num_retries: 2
                  priority: HIGH
                metadata:
                  filter_metadata:
                    idempotency_execution:
                      execution: detached
                      route_id: pinned-cb9b572cfddb665b-8631132b8f2aa79e
          local_reply_config:
            mappers:
            # After an update of the listeners, open connections may name a route that is gone. Their requests don't run.
            - filter: { response_flag_filter: { flags: [NR] } }
              status_code: 503

  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
    circuit_breakers:
      thresholds:
      - { priority: HIGH, max_connections: 100000, max_pending_requests: 100000, max_requests: 100000, track_remaining: true }
  - name: idempotency-execute
    # Requests stay here for as long as the service works, so the default of 1,024 is low. limits.detached_bytes of the
    # filter limits them.
    circuit_breakers:
      thresholds:
      - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
    # Each request has a connection of its own. On a shared one, a malformed request or response would end all the others.
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        common_http_protocol_options: { max_requests_per_connection: 1, max_headers_count: 10000, max_response_headers_kb: 8192 }
        explicit_http_config: { http_protocol_options: { enable_trailers: true } }
    load_assignment:
      cluster_name: idempotency-execute
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              envoy_internal_address: { server_listener_name: idempotency_execute }
bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
