# The link to Redis of version 0.1.0, for `make bench OLD=FILE`.
listeners:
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
                  local: { filename: "MODULE" }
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

- name: old_proxy
  address:
    pipe: { path: "SOCKET" }
  filter_chains:
  - filters:
    - name: envoy.filters.network.redis_proxy
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
        stat_prefix: redis
        settings:
          op_timeout: 0.5s
          enable_redirection: true
        prefix_routes:
          catch_all_route: { cluster: redis }

clusters:
- name: old-link
  load_assignment:
    cluster_name: old-link
    endpoints:
    - lb_endpoints:
      - endpoint:
          address:
            envoy_internal_address: { server_listener_name: redis_link }

- name: redis-proxy
  typed_extension_protocol_options:
    envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
      "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
      common_http_protocol_options: { max_requests_per_connection: 1 }
      explicit_http_config: { http_protocol_options: {} }
  load_assignment:
    cluster_name: redis-proxy
    endpoints:
    - lb_endpoints:
      - endpoint:
          address:
            pipe: { path: "SOCKET" }
