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
                    idempotency_execution: { execution: detached, route_id: host0-route0 }
            request_headers_to_remove:
            - x-idempotency-execution-route-id
            - x-idempotency-execution-cluster
            - x-idempotency-execution-client
            - x-idempotency-execution-internal
            - x-idempotency-execution-route
          http_filters:
          - name: envoy.filters.http.rbac
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
          # If an earlier filter has changed the route, this makes Envoy choose the new one before the next filter reads it. It also
          # removes the module's own headers, which the Wasm module can't do without changing the route.
          - name: idempotency_choose_route
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                request_mutations:
                - remove: x-idempotency-attempt
                - remove: idempotency-protection
                - remove: x-idempotency-needs-body
          # Tells the execution listener which route and cluster Envoy has chosen, and who the client is. It replaces what a client
          # sends under these names, and the route table removes them again.
          - name: idempotency_context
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
                        local: { filename: "idempotency-0.6.0.wasm" }
                    configuration:
                      "@type": type.googleapis.com/google.protobuf.StringValue
                      # docs/reference/settings.md describes every field; `idempotency validate` checks them.
                      value: |
                        {
                          "execute_cluster": "idempotency-execute",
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
                          ],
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
                                  "POST"
                                ],
                                "path": {
                                  "prefix": "/payments"
                                }
                              },
                              "mode": "enforce",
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
                            "redis": {
                              "cluster": "idempotency-redis-link",
                              "key_prefix": "first:",
                              "timeout": "2s"
                            }
                          }
                        }
          # These two tell the idempotency filter what the retry guard has seen of all attempts.
          - name: idempotency_retry_report
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  local GUARD = "idempotency_retry_guard"

                  -- The router removes these headers before the guard runs.
                  function envoy_on_request(handle)
                    local headers = handle:headers()
                    if headers:get("x-envoy-retry-on") or headers:get("x-envoy-hedge-on-per-try-timeout") then
                      handle:streamInfo():dynamicMetadata():set(GUARD, "has_retry_header", true)
                    end
                  end

                  function envoy_on_response(handle)
                    local headers = handle:headers()
                    local ending = headers:get("x-idempotency-ending") or ""
                    headers:remove("x-idempotency-ending")
                    local metadata = handle:streamInfo():dynamicMetadata()
                    local state = (metadata:get(GUARD) or {}).state
                    if not state then return end

                    if headers:get("x-envoy-ratelimited") == GUARD then headers:remove("x-envoy-ratelimited") end

                    local sent, details = ending:match("^(%d+) (.*)$")
                    local is_of_router = details:find("^upstream_") or details == "no_healthy_upstream" or details == "response_timeout"
                    if sent == "0" and is_of_router then
                      metadata:set(GUARD, "attempts", "0")
                      metadata:set(GUARD, "details", "nothing_sent")
                    elseif details == "via_upstream" or details:find("{remote_refused_stream_reset") or state == "safe_resets" then
                      -- Only the last attempt can have run.
                      metadata:set(GUARD, "attempts", "1")
                    elseif not details:find("timeout$") then
                      -- The details describe the last attempt, but an earlier one may have run.
                      metadata:set(GUARD, "details", "upstream_reset")
                    end
                  end
          - name: idempotency_ending
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                response_mutations:
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-ending, value: "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS%" }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              upstream_http_filters:
              # The retry guard: once a byte of a claimed request has been sent, the router can't send it again. See
              # docs/reference/execution.md#the-retry-guard.
              - name: idempotency_bytes_sent
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                  mutations:
                    request_mutations:
                    - append:
                        append_action: OVERWRITE_IF_EXISTS_OR_ADD
                        header: { key: x-idempotency-sent, value: "%UPSTREAM_WIRE_BYTES_SENT%" }
              - name: idempotency_retry_guard
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
                  default_source_code:
                    inline_string: |
                      local GUARD = "idempotency_retry_guard"

                      local function is_claimed(handle)
                        local state = handle:streamInfo():filterState()
                        if state:get("wasm.idempotency.claimed") then return true end
                        -- The module of 0.5.0 has only its log line.
                        local line = state:get("wasm.idempotency") or ""
                        return line:find("^executing") or line:find("^unprotected")
                      end

                      function envoy_on_request(handle)
                        local sent = handle:headers():get("x-idempotency-sent")
                        handle:headers():remove("x-idempotency-sent")
                        if not is_claimed(handle) then return end

                        -- A refused HTTP/2 stream has sent bytes too. A route that retries no other reset says so in its metadata.
                        local metadata = handle:streamInfo():dynamicMetadata()
                        local notes = metadata:get(GUARD) or {}
                        local has_only_safe_resets = handle:metadata():get("only_safe_resets") == true and not notes.has_retry_header
                        if has_only_safe_resets and notes.state ~= "answered" then
                          metadata:set(GUARD, "state", "safe_resets")
                        elseif sent == "0" then
                          metadata:set(GUARD, "state", "first_send")
                        else
                          handle:respond({ [":status"] = "502" }, "the request may have reached the service, and was not sent again")
                        end
                      end

                      function envoy_on_response(handle)
                        if not is_claimed(handle) then return end

                        handle:streamInfo():dynamicMetadata():set(GUARD, "state", "answered")
                        -- The router retries no response that has this header, so the client gets the service's own.
                        if not handle:headers():get("x-envoy-ratelimited") then
                          handle:headers():add("x-envoy-ratelimited", GUARD)
                        end
                      end
              - name: envoy.filters.http.upstream_codec
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
  - name: idempotency_execute
    internal_listener: {}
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
          http_protocol_options: { enable_trailers: true, allow_custom_methods: true }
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
                # That of the hop. The router sets its own.
                - remove: x-envoy-expected-rq-timeout-ms
                response_mutations:
                # With a length, HTTP/1.1 can't carry trailers. The client gets the length of the body.
                - remove: content-length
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
                # What the retry guard knows of all attempts replaces what Envoy says of the last one.
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-details, value: "%DYNAMIC_METADATA(idempotency_retry_guard:details)%" }
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-execution-attempts, value: "%DYNAMIC_METADATA(idempotency_retry_guard:attempts)%" }
          # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
          # Every request here has a claim, so the retry guard applies to all.
          - name: idempotency_claimed
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
              on_request_headers:
              - object_key: wasm.idempotency.claimed
                factory_key: envoy.string
                format_string: { text_format_source: { inline_string: "true" } }
          # These two tell the idempotency filter what the retry guard has seen of all attempts.
          - name: idempotency_retry_report
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  local GUARD = "idempotency_retry_guard"

                  -- The router removes these headers before the guard runs.
                  function envoy_on_request(handle)
                    local headers = handle:headers()
                    if headers:get("x-envoy-retry-on") or headers:get("x-envoy-hedge-on-per-try-timeout") then
                      handle:streamInfo():dynamicMetadata():set(GUARD, "has_retry_header", true)
                    end
                  end

                  function envoy_on_response(handle)
                    local headers = handle:headers()
                    local ending = headers:get("x-idempotency-ending") or ""
                    headers:remove("x-idempotency-ending")
                    local metadata = handle:streamInfo():dynamicMetadata()
                    local state = (metadata:get(GUARD) or {}).state
                    if not state then return end

                    if headers:get("x-envoy-ratelimited") == GUARD then headers:remove("x-envoy-ratelimited") end

                    local sent, details = ending:match("^(%d+) (.*)$")
                    local is_of_router = details:find("^upstream_") or details == "no_healthy_upstream" or details == "response_timeout"
                    if sent == "0" and is_of_router then
                      metadata:set(GUARD, "attempts", "0")
                      metadata:set(GUARD, "details", "nothing_sent")
                    elseif details == "via_upstream" or details:find("{remote_refused_stream_reset") or state == "safe_resets" then
                      -- Only the last attempt can have run.
                      metadata:set(GUARD, "attempts", "1")
                    elseif not details:find("timeout$") then
                      -- The details describe the last attempt, but an earlier one may have run.
                      metadata:set(GUARD, "details", "upstream_reset")
                    end
                  end
          - name: idempotency_ending
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
              mutations:
                response_mutations:
                - append:
                    append_action: OVERWRITE_IF_EXISTS_OR_ADD
                    header: { key: x-idempotency-ending, value: "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS%" }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              upstream_http_filters:
              # The retry guard: once a byte of a claimed request has been sent, the router can't send it again. See
              # docs/reference/execution.md#the-retry-guard.
              - name: idempotency_bytes_sent
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                  mutations:
                    request_mutations:
                    - append:
                        append_action: OVERWRITE_IF_EXISTS_OR_ADD
                        header: { key: x-idempotency-sent, value: "%UPSTREAM_WIRE_BYTES_SENT%" }
              - name: idempotency_retry_guard
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
                  default_source_code:
                    inline_string: |
                      local GUARD = "idempotency_retry_guard"

                      local function is_claimed(handle)
                        local state = handle:streamInfo():filterState()
                        if state:get("wasm.idempotency.claimed") then return true end
                        -- The module of 0.5.0 has only its log line.
                        local line = state:get("wasm.idempotency") or ""
                        return line:find("^executing") or line:find("^unprotected")
                      end

                      function envoy_on_request(handle)
                        local sent = handle:headers():get("x-idempotency-sent")
                        handle:headers():remove("x-idempotency-sent")
                        if not is_claimed(handle) then return end

                        -- A refused HTTP/2 stream has sent bytes too. A route that retries no other reset says so in its metadata.
                        local metadata = handle:streamInfo():dynamicMetadata()
                        local notes = metadata:get(GUARD) or {}
                        local has_only_safe_resets = handle:metadata():get("only_safe_resets") == true and not notes.has_retry_header
                        if has_only_safe_resets and notes.state ~= "answered" then
                          metadata:set(GUARD, "state", "safe_resets")
                        elseif sent == "0" then
                          metadata:set(GUARD, "state", "first_send")
                        else
                          handle:respond({ [":status"] = "502" }, "the request may have reached the service, and was not sent again")
                        end
                      end

                      function envoy_on_response(handle)
                        if not is_claimed(handle) then return end

                        handle:streamInfo():dynamicMetadata():set(GUARD, "state", "answered")
                        -- The router retries no response that has this header, so the client gets the service's own.
                        if not handle:headers():get("x-envoy-ratelimited") then
                          handle:headers():add("x-envoy-ratelimited", GUARD)
                        end
                      end
              - name: envoy.filters.http.upstream_codec
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
          route_config:
            request_headers_to_remove:
            - x-idempotency-execution-route-id
            - x-idempotency-execution-cluster
            - x-idempotency-execution-client
            - x-idempotency-execution-internal
            - x-idempotency-execution-route
            name: idempotency_pinned
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - match:
                  prefix: /
                  headers:
                  - name: x-idempotency-execution-route-id
                    string_match: { exact: "host0-route0" }
                route: { cluster: ledger, timeout: 119.9s }
                metadata:
                  filter_metadata:
                    idempotency_execution: { execution: detached, route_id: host0-route0 }
  - name: idempotency_redis_proxy
    internal_listener: {}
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
        # puts them before the replies. Its source is crates/envoy-config/parts/framing.wat.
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
bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
