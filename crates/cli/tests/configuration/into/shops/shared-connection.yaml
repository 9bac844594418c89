# A file with the filter, whose detached requests share one HTTP/2 connection, and which has no retry guard.
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    per_connection_buffer_limit_bytes: 2097152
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
              # Added for the idempotency filter: the next route without its retries.
              - match:
                  prefix: /search
                  headers:
                  - name: ":method"
                    string_match: { safe_regex: { regex: "(?i)PATCH|POST" } }
                  - name: ":path"
                    string_match:
                      safe_regex: { regex: "[^?]*(/\\.\\.?([/;?]|$)|\\\\|%(2[5EFef]|5[Cc]|[25]?%)).*" }
                route: { cluster: shop, retry_policy: { num_retries: 0 } }
              # Searches are POSTs, and may be repeated.
              - match: { prefix: /search }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
              # Added for the idempotency filter: the next route without its retries.
              - match:
                  prefix: /
                  headers:
                  - name: ":method"
                    string_match: { safe_regex: { regex: "(?i)PATCH|POST" } }
                route: { cluster: shop, retry_policy: { num_retries: 0 } }
              - match: { prefix: / }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
          http_filters:
          - name: idempotency
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
              # Requests that no rule can cover don't enter the filter. `idempotency validate` checks that a rule covers none of them.
              xds_matcher:
                matcher_tree:
                  input:
                    name: method
                    typed_config:
                      "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput
                      header_name: ":method"
                  exact_match_map:
                    map:
                      GET: { action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } } }
                      HEAD: { action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } } }
                      OPTIONS: { action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } } }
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
                          "execute_cluster": "idempotency-execute",
                          "rules": [
                            {
                              "execute_timeout": "2m",
                              "execution": "detached",
                              "fingerprint": {
                                "authority": "host"
                              },
                              "in_flight": "wait",
                              "match": {
                                "methods": [
                                  "POST",
                                  "PATCH"
                                ],
                                "path": {
                                  "prefix": "/payments"
                                }
                              },
                              "name": "payments",
                              "on_abandoned": "retain",
                              "respond_timeout": "30s",
                              "scope": [
                                {
                                  "header": "x-account-id"
                                }
                              ],
                              "wait_timeout": "30s"
                            }
                          ],
                          "store": {
                            "shared_data": {
                              "max_bytes": 1751121920,
                              "max_records": 1152000
                            }
                          }
                        }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  - name: idempotency_execute
    internal_listener: {}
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
          # The main listener has checked the number of headers, and the filter adds a few.
          common_http_protocol_options: { max_headers_count: 1000 }
          http_filters:
          # Tells the filter how the execution ended. It stands first, so that it sees every response, and removes what
          # the service sends under these names. The filter removes the headers again.
          - name: execution_report
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                request_mutations:
                - remove: x-envoy-internal
                response_mutations:
                - remove: x-idempotency-execution-details
                - remove: x-idempotency-execution-attempts
                - remove: x-idempotency-execution-redirected
                - remove: x-idempotency-execution-server
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-details, value: "%RESPONSE_CODE_DETAILS%" }
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-attempts, value: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%" }
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-redirected, value: "%REQ(x-envoy-original-url)%" }
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-server, value: "%RESP(server)%" }
          # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              # Added for the idempotency filter: the next route without its retries.
              - match:
                  prefix: /search
                  headers:
                  - name: ":method"
                    string_match: { safe_regex: { regex: "(?i)PATCH|POST" } }
                  - name: ":path"
                    string_match:
                      safe_regex: { regex: "[^?]*(/\\.\\.?([/;?]|$)|\\\\|%(2[5EFef]|5[Cc]|[25]?%)).*" }
                route: { cluster: shop, retry_policy: { num_retries: 0 } }
              - match: { prefix: /search }
                route: { cluster: shop, retry_policy: { retry_on: 5xx, num_retries: 2 } }
              # Added for the idempotency filter: the next route without its retries.
              - match:
                  prefix: /
                  headers:
                  - name: ":method"
                    string_match: { safe_regex: { regex: "(?i)PATCH|POST" } }
                route: { cluster: shop, retry_policy: { num_retries: 0 }, timeout: 119.9s }
              - match: { prefix: / }
                route: { cluster: shop, retry_policy: { retry_on: 5xx, num_retries: 2 } }

  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
  - name: idempotency-execute
    # Requests stay here for as long as the service works, so the default of 1,024 is low. limits.detached_bytes of the
    # filter limits them.
    circuit_breakers:
      thresholds:
      - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
    # HTTP/2 reports a truncated response at once; HTTP/1.1 only when the connection closes.
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        common_http_protocol_options: { max_headers_count: 1000 }
        explicit_http_config: { http2_protocol_options: {} }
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
