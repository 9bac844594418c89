# The bootstrap to which each scenario adds its listener and its clusters.
node: { id: shop, cluster: shop }
layered_runtime:
  layers:
  - name: static
    static_layer: { tracing.zipkin.min_flush_spans: 1, tracing.opentelemetry.min_flush_spans: 1 }
static_resources:
  listeners:
  # Its line in both logs shows that Envoy has written all earlier ones.
  - name: ingress
    address: { socket_address: { address: 127.0.0.1, port_value: 0 } }
    filter_chains:
    - filters:
      - name: manager
        typed_config:
          "@type": $EXT.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          access_log:
          - { name: access, typed_config: { "@type": $EXT.access_loggers.file.v3.FileAccessLog, path: $FOLDER/access.log } }
          - { name: listeners, typed_config: { "@type": $EXT.access_loggers.file.v3.FileAccessLog, path: $FOLDER/listeners.log } }
          route_config: {}
          http_filters: [{ name: router, typed_config: { "@type": $HTTP.router.v3.Router } }]
  clusters:
  - name: collector
    load_assignment: { cluster_name: collector, endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(collector) }] }] }
  - name: mirror
    load_assignment: { cluster_name: mirror, endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(mirror) }] }] }
  - name: helper
    http2_protocol_options: {}
    load_assignment: { cluster_name: helper, endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(helper) }] }] }
