# A shop's own Envoy, before it has the filter.
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    per_connection_buffer_limit_bytes: 32768  # As Envoy advises for an edge.
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          stream_idle_timeout: 10s
          local_reply_config:
            body_format: { json_format: { error: "%LOCAL_REPLY_BODY%" } }
          route_config:
            internal_only_headers: [x-user]
            virtual_hosts:
            - name: shop
              domains: ["*"]
              retry_policy: { retry_on: 5xx, num_retries: 2, retry_back_off: { base_interval: 0.001s } }
              response_headers_to_add:
              - header: { key: x-shop, value: one }
              typed_per_filter_config:
                envoy.filters.http.cors:
                  "@type": type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy
                  allow_origin_string_match: [{ exact: "https://shop.test" }]
                  allow_headers: authorization
              routes:
              # Searches are POSTs, and may be repeated.
              - match: { prefix: /search }
                route: &shop { cluster: shop }
              - match: { prefix: /hangs }
                route: *shop
              - match: { prefix: / }
                route: *shop
          http_filters:
          - name: envoy.filters.http.cors
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.cors.v3.Cors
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
