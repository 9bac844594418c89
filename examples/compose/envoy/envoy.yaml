# An Envoy without the filter. docs/deploy/compose.md adds it.
#
# This sample has no authentication, so any client can send the header that identifies a caller. Don't copy the next line
# unless a proxy in front of your Envoy overwrites that header.
# validate --allow scope-forgeable
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 0.0.0.0, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          route_config:
            virtual_hosts:
            - name: shop
              domains: [ "*" ]
              routes:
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
    type: STRICT_DNS
    dns_lookup_family: V4_ONLY
    # A new container can have another address.
    dns_refresh_rate: 1s
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: { http_protocol_options: {} }
        common_http_protocol_options: { idle_timeout: 1s }
    load_assignment:
      cluster_name: shop
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: shop, port_value: 3000 }
