# A static Envoy (1.36 or newer) with the filter on a Redis that every Envoy shares, in front of one service.
#
#   make build && envoy -c envoy/redis.yaml      (from the project's root: the module's path is relative)
#
# The filter reaches Redis through Envoy's own Redis client:
#
#   filter --one open stream a worker--> cluster redis-link -> listener redis_proxy (internal)
#     -> cluster redis: AUTH, TLS and health checks are configured there
#
# Use a separate Redis with maxmemory-policy noeviction. Every record has an expiry, so a volatile-* policy would evict
# claims of running requests.

bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener

layered_runtime:
  layers:
  # The link to Redis stays open while Envoy drains. This applies to every redis_proxy.
  - { name: idempotency, static_layer: { redis.drain_close_enabled: 0 } }

admin:
  address:
    socket_address: { address: 127.0.0.1, port_value: 9901 }

# Limits the connections that clients can open.
overload_manager:
  resource_monitors:
  - name: envoy.resource_monitors.global_downstream_max_connections
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig
      max_active_downstream_connections: 10000

static_resources:
  listeners:
  - name: ingress
    # The drain before a stop closes only this listener, so that running requests can finish and be recorded:
    # docs/operate/upgrade.md#restart-without-losing-requests
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    # The filter buffers the whole request body. Keep this above every max_request_body_bytes; otherwise Envoy
    # answers 413 first.
    per_connection_buffer_limit_bytes: 2097152
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          # With normalized paths a retry has the fingerprint of its first attempt, and no spelling of a path
          # leads to another route.
          normalize_path: true
          merge_slashes: true
          path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
          # Removes the x-envoy-* headers that clients send. Some of them ask for retries.
          use_remote_address: true
          # Ends requests that hang, such as those of a crashed Wasm VM. Keep it above the route's timeout and above every
          # execute_timeout: a detached request is idle here until its response arrives.
          stream_idle_timeout: 130s
          access_log:
          - name: envoy.access_loggers.stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                # The last field is the filter's: outcome, rule, attempt, and the first 8 hex digits of the store key.
                text_format_source:
                  inline_string: "[%START_TIME%] %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %FILTER_STATE(wasm.idempotency:PLAIN)%\n"
          http_filters:
          # Put authentication and authorization here, before idempotency: a replay must not outlive a revoked grant.
          # If a scope below is a header such as x-account-id, they must set it, and replace the client's own. This file has
          # no authentication, so a client can pose as another caller: that is validate's warning scope-forgeable.
          - name: idempotency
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
                    local: { filename: dist/idempotency.wasm }
                configuration:
                  "@type": type.googleapis.com/google.protobuf.StringValue
                  # docs/reference/settings.md describes every field; `idempotency validate` checks them.
                  value: |
                    {
                      "store": {
                        "redis": { "cluster": "redis-link", "timeout": "250ms", "key_prefix": "idem:", "format": "compact" }
                      },
                      "execute_cluster": "idempotency-execute",
                      "defaults": {
                        "scope": [ { "header": "x-account-id" } ],
                        "execution": "detached",
                        "respond_timeout": "30s",
                        "execute_timeout": "2m",
                        "in_flight": "wait",
                        "wait_timeout": "30s",
                        "on_abandoned": "retain",
                        "labels": ["method", "path", "key"],
                        "lock_ttl": "60s",
                        "record_ttl": "24h",
                        "trust_route_retries": true
                      },
                      "rules": [
                        {
                          "name": "atomic",
                          "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/atomic/" } },
                          "on_failure": "release"
                        },
                        {
                          "name": "payments",
                          "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/" } },
                          "on_failure": "retain"
                        }
                      ]
                    }
                  # execution: a request runs to its end even if its client gives up, so that the retry gets the response.
                  # on_abandoned: a request that was running at a crash doesn't run again, if the store still has its record.
                  # labels: stored until a request has completed, so that you can tell which one has failed.
                  # The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
                  # run again. `payments`: all others; after an error the outcome is unknown, so they don't run again.
                  # trust_route_retries is true because the retry_policy below is safe. Change them together.
                  # validate --allow on_failure@rule/atomic
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            name: ingress
            virtual_hosts: &payments_hosts
            - name: payments
              domains: ["*"]
              routes:
              - match: { prefix: "/" }
                # A route can choose its rule, or turn the filter off. Behind other filters, see "A changed route" in docs/reference/limits.md.
                #   metadata: { filter_metadata: { idempotency: { rule: payments } } }      or { off: true }
                route:
                  cluster: payments
                  # Just below execute_timeout, so that the filter learns how an execution ended.
                  timeout: 119.9s
                  retry_policy:
                    # The filter cannot see Envoy's own retries. These conditions only resend requests that never reached
                    # the service. Don't add 5xx, reset, per_try_timeout or hedging.
                    retry_on: connect-failure,refused-stream,reset-before-request
                    num_retries: 1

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
          http_protocol_options: { enable_trailers: true, allow_custom_methods: true }
          # A truncated response shows when its connection closes.
          delayed_close_timeout: 0s
          access_log:
          - name: envoy.access_loggers.stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                text_format_source:
                  inline_string: "[%START_TIME%] execution %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %UPSTREAM_HOST%\n"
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
                # What the retry guard knows of all attempts replaces what Envoy says of the last one.
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-details, value: "%DYNAMIC_METADATA(idempotency_retry_guard:details)%" } }
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-attempts, value: "%DYNAMIC_METADATA(idempotency_retry_guard:attempts)%" } }
                # How long the service took, without the wait for a connection. A slow 503 or 408 may follow a charge.
                - append: { header: { key: x-idempotency-execution-attempts, value: "ms=%COMMON_DURATION(US_TX_END:US_RX_BEG:ms)% %COMMON_DURATION(US_TX_END:US_RX_END:ms)%" } }
                # What the route has rewritten, so that the filter recognizes a second filter's refusal of this request.
                - append: { header: { key: x-idempotency-execution-attempts, value: "target=%REQ(:AUTHORITY):255% %REQ(:PATH):1024%" } }
          # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
          # Every request here has a claim, so the retry guard applies to all.
          - name: idempotency_claimed
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
              on_request_headers:
              - object_key: wasm.idempotency.claimed
                factory_key: envoy.string
                format_string: { text_format_source: { inline_string: "true" } }
          - name: idempotency_retry_report
            # This and the next one tell the idempotency filter what the retry guard has seen of all attempts.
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

                    local sent, details, service_ms = ending:match("^(%d+) (%S*) ?(%d*)")
                    local status = headers:get(":status")
                    if details == "via_upstream" and (status == "503" or status == "408") then
                      metadata:set(GUARD, "service_ms", service_ms)
                    end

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
                - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-ending, value: "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS% %COMMON_DURATION(US_TX_END:US_RX_BEG:ms)%" } }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              upstream_http_filters:
              - name: idempotency_bytes_sent
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                  mutations:
                    request_mutations:
                    - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-sent, value: "%UPSTREAM_WIRE_BYTES_SENT%" } }
              - name: idempotency_retry_guard
                # Once a byte of a claimed request has been sent, the router can't send it again. See docs/reference/execution.md#the-retry-guard.
                typed_config:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
                  default_source_code:
                    inline_string: |
                      local GUARD = "idempotency_retry_guard"

                      local function is_claimed(handle)
                        local state = handle:streamInfo():filterState()
                        if state:get("wasm.idempotency.claimed") then return true end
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
            name: idempotency_execute
            virtual_hosts: *payments_hosts

  - name: redis_proxy
    internal_listener: {}
    bypass_overload_manager: true
    filter_chains:
    - filters:
      - name: envoy.filters.network.redis_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
          stat_prefix: redis
          settings:
            # Keep it below half of store.redis.timeout.
            op_timeout: 0.1s
            enable_redirection: true
            # Every script is longer. With a short command that is never sent, the filter ends a connection to a former primary.
            max_buffer_size_before_flush: 128
            buffer_flush_timeout: 60s
          prefix_routes:
            catch_all_route: { cluster: redis }

  clusters:
  - name: payments
    type: STATIC
    connect_timeout: 1s
    # One caller can have about 1,100 detached requests running on each worker. With the default of 1,024 for all workers,
    # it would keep the other callers from the service.
    circuit_breakers:
      thresholds:
      - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        # Below the service's own: if the service closes a connection as a request arrives, the outcome is unknown.
        common_http_protocol_options: { idle_timeout: 1s }
        explicit_http_config: { http_protocol_options: {} }
    load_assignment:
      cluster_name: payments
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 8080 }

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

  - name: redis-link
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
      cluster_name: redis-link
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              envoy_internal_address: { server_listener_name: redis_proxy }

  - name: redis
    # One Redis or Valkey. envoy/redis-tls.yaml adds a password and TLS.
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: redis
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 6379 }
