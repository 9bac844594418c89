# Booleans, lists and enums in the other forms that Envoy takes, in each place that a route's ID
# hashes.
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
          local_reply_config:
            mappers: { filter: { not_health_check_filter: {} }, status_code: 500 }
          route_config:
            ignore_port_in_host_matching: "true"
            virtual_hosts:
            - name: shop
              domains: "*"
              request_headers_to_add:
                header: { key: x-shop, value: a }
                keep_empty_value: "yes"
              retry_policy:
                retry_on: connect-failure
                retriable_request_headers: [[{ name: x-retry, present_match: "true" }]]
              routes:
              - match:
                  prefix: /payments/cards
                  headers: { name: x-card, presentMatch: "t", invert_match: "false" }
                route:
                  cluster: shop
                  retry_policy:
                    retry_on: connect-failure
                    retriable_request_headers: { name: x-retry, invert_match: "true", present_match: "false" }
              - match: { prefix: / }
                route: { cluster: shop }
                typed_per_filter_config:
                  mutation:
                    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutationPerRoute
                    mutations:
                      response_mutations:
                        append: { header: { key: x-route, value: b }, append_action: 2, keep_empty_value: "true" }
          http_filters:
          - name: mutation
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              suppress_envoy_headers: "true"
  clusters:
  - name: shop
    load_assignment: { cluster_name: shop, endpoints: [] }
