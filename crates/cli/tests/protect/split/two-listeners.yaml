# Two listeners whose execution listeners differ. It has no `node`, and relative paths.
static_resources:
  listeners:
  - name: plain
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: plain
          routeConfig:
            name: local
            virtualHosts:
            - name: shop
              domains: ["*"]
              request_headers_to_add:
              - header: { key: x-version, value: "1.10" }
              routes:
              - match: { path: /about }
                direct_response: { status: 200, body: { filename: about.txt } }
              - match: { prefix: / }
                route: { cluster: shop, timeout: 9s }
          http_filters: &filters
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  - name: secure
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10443 }
    default_filter_chain:
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          common_tls_context:
            alpn_protocols: [h2]
            tls_certificates:
            - certificate_chain: { filename: chain.pem }
              private_key: { filename: key.pem }
      filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: secure
          server_name: secure
          route_config:
            name: local
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - match: { prefix: / }
                route: { cluster: shop }
          http_filters: *filters
  clusters:
  - name: shop
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } }
