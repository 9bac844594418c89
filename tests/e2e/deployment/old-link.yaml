# An Envoy whose link to Redis has two filters with the role request_end_hold.
#
# Redis is reached through Envoy's own Redis client, with no bridge in between:
#
#   filter --callout, body = RESP commands + QUIT--> cluster redis-link
#     -> listener redis_link (internal): request_end_hold, request_end_hold, router with CONNECT for POST
#       -> cluster redis-proxy -> listener redis_proxy on a unix socket
#         -> cluster redis: AUTH, TLS, database and health checks are configured there
#
# Run a Redis of its own for this, with maxmemory-policy noeviction: every record has an expiry, so volatile-* evicts
# live claims.

bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener

admin:
  address:
    socket_address: { address: 127.0.0.1, port_value: 9901 }

# An edge bounds what its clients can take.
overload_manager:
  resource_monitors:
  - name: envoy.resource_monitors.global_downstream_max_connections
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig
      max_active_downstream_connections: 10000

static_resources:
  listeners:
  - name: ingress
    # For `POST /drain_listeners?inboundonly` before a stop: only this listener is drained, so what runs can still end
    # and be recorded.
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    # A request is held until its body is whole. Keep this above every max_request_body_bytes, or Envoy's own
    # 413 comes first.
    per_connection_buffer_limit_bytes: 2097152
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          # One path has one spelling, so that a retry has the fingerprint of its first attempt, and so that a
          # request cannot step around the rules' paths.
          normalize_path: true
          merge_slashes: true
          # An edge: what clients say about themselves in x-envoy-* headers (retries among them) is removed.
          use_remote_address: true
          # Frees requests that hang, among them those that a trapped VM leaves behind. Above the route's timeout.
          stream_idle_timeout: 20s
          access_log:
          - name: envoy.access_loggers.stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                # The filter's line: outcome, rule, attempt, first 8 hex digits of the store key. Never the key itself.
                text_format_source:
                  inline_string: "[%START_TIME%] %REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %FILTER_STATE(wasm.idempotency:PLAIN)%\n"
          http_filters:
          # Authentication and authorization go here, before idempotency: a replay must not outlive a revoked grant.
          # They also set, or check, the header that the scope below is made of. This file has none: whoever
          # calls says who they are.
          - name: idempotency
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
              config:
                name: idempotency
                root_id: idempotency
                # Required: the body is read while the head is held. Without it, covered requests are answered with
                # an error after body_timeout.
                allow_on_headers_stop_iteration: true
                # A worker whose VM trapped gets a new one. Never FAIL_OPEN: requests would run unprotected.
                failure_policy: FAIL_RELOAD
                vm_config:
                  # A VM of its own, so that no other plugin's trap takes it down. The store lives under this name.
                  vm_id: idempotency
                  runtime: envoy.wasm.runtime.v8
                  code:
                    local: { filename: dist/idempotency.wasm }
                configuration:
                  "@type": type.googleapis.com/google.protobuf.StringValue
                  # Check it with `make check-config`; docs/configuration.md has every field.
                  value: |
                    {
                      "store": {
                        "redis": { "cluster": "redis-link", "timeout": "250ms", "key_prefix": "idem:" }
                      },
                      "defaults": {
                        "scope": [ { "header": "x-account-id" } ],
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
                  # The first rule that matches wins. `atomic`: handlers that undo everything when they fail, so an error
                  # may run again. `payments`: everything else; after an error nobody knows, so it is not run again.
                  # trust_route_retries is true because of the retry_policy below, and only as long as it stays so.
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            name: ingress
            virtual_hosts:
            - name: payments
              domains: ["*"]
              routes:
              - match: { prefix: "/" }
                # A route may name its rule, or switch the filter off:
                #   metadata: { filter_metadata: { idempotency: { rule: payments } } }      or { off: true }
                route:
                  cluster: payments
                  timeout: 15s
                  retry_policy:
                    # Envoy's retries happen below the filter, which cannot see them. Only these resend nothing that
                    # may have reached the service. No 5xx, no reset, no per_try_timeout, no hedging.
                    retry_on: connect-failure,refused-stream,reset-before-request
                    num_retries: 1

  # The link. A callout always ends its request, the TCP upstream turns that end into a half-close, and redis_proxy drops
  # its replies on a half-close: two request_end_hold in a row keep the end back, and QUIT makes redis_proxy close.
  - name: redis_link
    internal_listener: {}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: redis_link
          http_filters:
          - &hold
            name: request_end_hold
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
              config:
                name: request_end_hold
                root_id: request_end_hold
                failure_policy: FAIL_RELOAD
                vm_config:
                  vm_id: request_end_hold
                  runtime: envoy.wasm.runtime.v8
                  code:
                    local: { filename: dist/idempotency.wasm }
                configuration:
                  "@type": type.googleapis.com/google.protobuf.StringValue
                  value: '{"role": "request_end_hold"}'
          - *hold
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            name: redis_link
            virtual_hosts:
            - name: redis
              domains: ["*"]
              routes:
              - match: { prefix: "/" }
                route:
                  cluster: redis-proxy
                  upgrade_configs:
                  - upgrade_type: CONNECT
                    connect_config: { allow_post: true }

  # On a real socket: on an internal listener its close arrives as a reset, and replies are lost. The name is this Envoy's
  # own. An abstract name ("@...") can be reached by every process in the network namespace; a path by its mode.
  - name: redis_proxy
    address:
      pipe: { path: "@idempotency-redis" }
    filter_chains:
    - filters:
      - name: envoy.filters.network.redis_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
          stat_prefix: redis
          settings:
            # Below half of store.redis.timeout.
            op_timeout: 0.1s
            enable_redirection: true
          prefix_routes:
            catch_all_route: { cluster: redis }

  clusters:
  - name: payments
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: payments
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 8080 }

  - name: redis-link
    load_assignment:
      cluster_name: redis-link
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              envoy_internal_address: { server_listener_name: redis_link }

  - name: redis-proxy
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        # QUIT ends the connection with its callout.
        common_http_protocol_options: { max_requests_per_connection: 1 }
        explicit_http_config: { http_protocol_options: {} }
    load_assignment:
      cluster_name: redis-proxy
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              pipe: { path: "@idempotency-redis" }

  # One Redis or Valkey. AUTH: typed_extension_protocol_options, envoy.filters.network.redis_proxy, RedisProtocolOptions.
  - name: redis
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: redis
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 6379 }
