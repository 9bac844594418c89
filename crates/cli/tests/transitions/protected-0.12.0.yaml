# Generated from rules.yaml and shop.yaml. Make your changes there, and run this again with --against and --output:
#   idempotency envoy-snippet rules.yaml --into shop.yaml --module idempotency-0.12.0.wasm --redis 127.0.0.1:6390
# A shop's own Envoy, before it has the filter. RBAC lets all requests pass, unless their route has a rule.
admin:
  address:
    socket_address: { address: 127.0.0.1, port_value: 9901 }
static_resources:
  listeners:
  - name: ingress
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    per_connection_buffer_limit_bytes: 2097152
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          route_config:
            virtual_hosts:
            - name: shop
              domains: [ "*" ]
              routes:
              - match: { prefix: /payments }
                route: { cluster: ledger }
                metadata:
                  filter_metadata:
                    idempotency_execution:
                      execution: detached
                      route_id: pinned-8af7f98137e63f77-371d3d3398690c41
            request_headers_to_remove:
            - x-idempotency-execution-route-id
            - x-idempotency-execution-cluster
            - x-idempotency-execution-client
            - x-idempotency-execution-internal
            - x-idempotency-execution-scheme
            - x-idempotency-execution-route
          http_filters:
          - name: envoy.filters.http.rbac
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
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
                        local: { filename: "idempotency-0.12.0.wasm" }
                    configuration:
                      "@type": type.googleapis.com/google.protobuf.StringValue
                      # docs/reference/settings.md describes every field; `idempotency validate` checks them.
                      value: |
                        {
                          "store": {
                            "redis": {
                              "cluster": "idempotency-redis-link",
                              "timeout": "2s",
                              "key_prefix": "first:"
                            }
                          },
                          "execute_cluster": "idempotency-execute",
                          "rules": [
                            {
                              "name": "payments",
                              "match": { "methods": ["POST"], "path": { "prefix": "/payments" } },
                              "mode": "enforce",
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
                  headers: [{ name: x-idempotency-execution-cluster, string_match: { exact: "ledger" } }]
                  runtime_fraction:
                    runtime_key: "idempotency.pause.ledger"
                    default_value: { numerator: 0, denominator: HUNDRED }
                # It then waits until the cluster's circuit breaker for priority HIGH is idle, which counts all payments that have passed.
                metadata: { filter_metadata: { idempotency_pause: { counted_cluster: "ledger" } } }
                direct_response: { status: 503, body: { inline_string: "the service is restarting" } }
                response_headers_to_add: [{ header: { key: x-idempotency-paused, value: "true" } }]
              - match:
                  prefix: /
                  headers:
                  - name: x-idempotency-execution-route-id
                    string_match: { exact: "pinned-8af7f98137e63f77-371d3d3398690c41" }
                route: { cluster: ledger, timeout: 119.9s, retry_policy: {}, priority: HIGH }
                metadata:
                  filter_metadata:
                    idempotency_execution:
                      execution: detached
                      route_id: pinned-8af7f98137e63f77-371d3d3398690c41
          local_reply_config:
            mappers:
            # After an update of the listeners, open connections may name a route that is gone. Their requests don't run.
            - filter: { response_flag_filter: { flags: [NR] } }
              status_code: 503
  - name: idempotency_redis_proxy
    internal_listener: {}
    bypass_overload_manager: true
    filter_chains:
    - filters:
      - name: envoy.filters.network.redis_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
          stat_prefix: idempotency_redis
          settings:
            # Keep it below half of store.redis.timeout.
            op_timeout: 0.8s
            enable_redirection: true
            # Every script is longer. With a short command that is never sent, the filter ends a connection to a former primary.
            max_buffer_size_before_flush: 128
            buffer_flush_timeout: 60s
          prefix_routes:
            catch_all_route: { cluster: idempotency-redis }
  clusters:
  - name: ledger
    load_assignment:
      cluster_name: ledger
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3001 } } }
    circuit_breakers:
      thresholds:
      - { priority: HIGH, max_connections: 100000, max_pending_requests: 100000, max_requests: 100000, track_remaining: true }
  - name: members
    load_assignment:
      cluster_name: members
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3002 } } }
  - name: refunds
    load_assignment:
      cluster_name: refunds
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3003 } } }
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
  - name: idempotency-redis-link
    # The filter's stream goes to redis_proxy as TCP.
    upstream_config:
      name: envoy.upstreams.http.tcp
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.tcp.v3.TcpConnectionPoolProto
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: { http_protocol_options: {} }
        http_filters:
        # gRPC puts 5 bytes before each message, which Redis must not see. This WebAssembly module of 280 bytes removes them, and
        # puts them before the replies. Its source is crates/envoy/templates/parts/framing.wat.
        - name: framing
          typed_config:
            "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
            config:
              vm_config:
                runtime: envoy.wasm.runtime.v8
                code: { local: { inline_bytes: "AGFzbQEAAAABGQRgBX9/f39/AX9gAABgAX8Bf2ADf39/AX8CHgEDZW52FnByb3h5X3NldF9idWZmZXJfYnl0ZXMAAAMFBAECAwMFAwEAAQdwBQZtZW1vcnkCABdwcm94eV9hYmlfdmVyc2lvbl8wXzJfMQABGHByb3h5X29uX21lbW9yeV9hbGxvY2F0ZQACFXByb3h5X29uX3JlcXVlc3RfYm9keQADFnByb3h5X29uX3Jlc3BvbnNlX2JvZHkABApVBAIACwQAQQALDgBBAEEAQQVBAEEAEAALPAAgAUUEQEEADwtBASABQRh2OgAAQQIgAUEQdjoAAEEDIAFBCHY6AABBBCABOgAAQQFBAEEAQQBBBRAACw==" } }
        - name: envoy.filters.http.upstream_codec
          typed_config:
            "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
    load_assignment:
      cluster_name: idempotency-redis-link
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              envoy_internal_address: { server_listener_name: idempotency_redis_proxy }
  - name: idempotency-redis
    # One Redis or Valkey. envoy/redis-tls.yaml adds a password and TLS.
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: idempotency-redis
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 6390 }
layered_runtime:
  layers: [{ name: idempotency, static_layer: { redis.drain_close_enabled: 0 } }]
bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
