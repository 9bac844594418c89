# A shop with retries. The routes below /payments/inline need the client's connection.
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              retry_policy: { retry_on: 5xx, num_retries: 2, retry_back_off: { base_interval: 0.001s } }
              routes:
              - match: { prefix: /payments/inline/hurried }
                route: { cluster: shop, timeout: 1s }
                request_headers_to_add:
                - header: { key: x-protocol, value: "%PROTOCOL%" }
              - match: { prefix: /payments/inline }
                route: { cluster: shop }
                request_headers_to_add:
                - header: { key: x-protocol, value: "%PROTOCOL%" }
              - match: { prefix: / }
                route: { cluster: shop }
          http_filters:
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
