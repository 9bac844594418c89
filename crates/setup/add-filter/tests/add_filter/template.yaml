static_resources:
  listeners:
  - name: ingress
    address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }
    filter_chains:
    - filters:
      - name: manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: shop
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - match: { prefix: / }
                route:
                  cluster: shop
                  retry_policy:
                    retry_on: connect-failure
                    retry_back_off: ${VALUE}
          http_filters:
          - name: envoy.filters.http.router
  clusters:
  - name: shop
    load_assignment: { cluster_name: shop, endpoints: [] }
