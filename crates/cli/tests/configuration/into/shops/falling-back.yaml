# The routes with cluster_header run inline.
static_resources:
  listeners:
  - name: public
    address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: public
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match: { prefix: /chosen }
                route: { cluster_header: x-cluster }
              - match: { prefix: /either, headers: [{ name: x-cluster, present_match: true }] }
                route: { cluster_header: x-cluster }
              - match: { prefix: / }
                route: { cluster: shop }
            - name: old
              domains: [old.test]
              routes:
              - match: { prefix: / }
                route: { cluster_header: x-cluster }
          http_filters:
          - name: envoy.filters.http.router
            typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
  clusters:
  - name: shop
    load_assignment: { cluster_name: shop, endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8080 } } } }] }] }
