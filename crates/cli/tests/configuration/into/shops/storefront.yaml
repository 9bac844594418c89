# An edge proxy with what such a proxy usually has.
static_resources:
  listeners:
  - name: storefront
    address:
      socket_address: { address: 127.0.0.1, port_value: 10443 }
    filter_chains:
    - transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          common_tls_context:
            tls_certificates:
            - certificate_chain: { filename: CERTIFICATE_FILE }
              private_key: { filename: KEY_FILE }
      filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          use_remote_address: true
          normalize_path: true
          merge_slashes: true
          path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
          tracing:
            provider:
              name: envoy.tracers.opentelemetry
              typed_config:
                "@type": type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig
                service_name: storefront
                http_service:
                  http_uri: { uri: "http://collector/v1/traces", cluster: collector, timeout: 10s }
          access_log:
          - name: envoy.access_loggers.stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                text_format_source:
                  inline_string: "%REQ(x-label)% %RESPONSE_CODE% %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %UPSTREAM_CLUSTER% %UPSTREAM_HOST%\n"
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              request_headers_to_add:
              - header: { key: x-real-ip, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" }
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
              routes:
              - match: { prefix: /updates }
                route:
                  cluster: updates
                  timeout: 0s
                  upgrade_configs: [{ upgrade_type: websocket }]
              # A route has the shortest execute_timeout of its rules, so the rule for this path needs its own.
              - match: { prefix: /hangs }
                route: { cluster: shop }
              - match: { prefix: / }
                route:
                  weighted_clusters:
                    clusters:
                    - { name: shop, weight: 50 }
                    - { name: canary, weight: 50 }
                  retry_policy:
                    retry_on: 5xx,reset,connect-failure
                    num_retries: 2
                    retry_back_off: { base_interval: 0.001s }
          http_filters:
          - name: envoy.filters.http.jwt_authn
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
              providers:
                login:
                  issuer: issuer
                  claim_to_headers: [{ header_name: x-user, claim_name: sub }]
                  local_jwks:
                    inline_string: |
                      {"keys": [{"kty": "oct", "alg": "HS256", "k": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}
              rules:
              - { match: { prefix: / }, requires: { provider_name: login } }
          - name: envoy.filters.http.lua
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
              default_source_code:
                inline_string: |
                  function envoy_on_request(handle)
                    handle:headers():add("x-channel", "web")
                  end

                  function envoy_on_response(handle)
                    handle:headers():add("x-frame-options", "DENY")
                  end
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router

  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
  - name: canary
    load_assignment:
      cluster_name: canary
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3001 } } }
  - name: updates
    load_assignment:
      cluster_name: updates
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3002 } } }
  - name: collector
    load_assignment:
      cluster_name: collector
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 4318 } } }
