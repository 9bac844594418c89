# A shop's own Envoy, before it has the filter.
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
          stat_prefix: ingress
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              # Searches are POSTs, and may be repeated.
              - match: { prefix: /search }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
              - match: { prefix: / }
                route:
                  cluster: shop
                  retry_policy: { retry_on: 5xx, num_retries: 2 }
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
