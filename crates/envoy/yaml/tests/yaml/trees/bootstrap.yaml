static_resources:
  listeners:
  - name: main
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: main
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match: { prefix: / }
                route: { cluster: payments, retry_policy: { retry_on: 5xx } }
          http_filters:
          - name: idempotency
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
              config:
                name: idempotency
                configuration:
                  "@type": type.googleapis.com/google.protobuf.Struct
                  value:
                    store: { redis: { cluster: redis-link } }
                    rules: [{ name: payments, scope: [{ header: x-account-id }] }]
          - name: envoy.filters.http.router
  clusters:
  - { name: payments, connect_timeout: 1s }
