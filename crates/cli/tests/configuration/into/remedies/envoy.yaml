# validate --allow scope
$root
static_resources:
  listeners:
  - name: ingress
    $direction
    $address
    filter_chains:
    - filters:
      - name: manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          $paths
          $manager
          route_config:
            $table
            virtual_hosts:
            - name: shop
              domains: ["*"]
              $host
              routes:
              $routes
              - name: shop
                $match
                $route
                route:
                  $target
                  $action
          http_filters:
          $filters
          $router
  $listeners
  clusters:
  - name: shop
    $protocol
    $cluster
    load_assignment:
      cluster_name: shop
      endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } } }] }]
  - { name: other, connect_timeout: 1s, common_http_protocol_options: { idle_timeout: 4s } }
  $clusters
