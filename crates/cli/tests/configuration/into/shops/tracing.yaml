# A shop whose tracer a test chooses. Its access log has the trace of the listener's span.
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
          tracing: { provider: TRACER }
          access_log:
          - name: envoy.access_loggers.stdout
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
              log_format:
                text_format_source:
                  inline_string: "%REQ(x-label)% %TRACE_ID%\n"
          route_config:
            virtual_hosts:
            - name: shop
              domains: ["*"]
              routes:
              - match: { prefix: /payments/unsampled }
                route: { cluster: shop }
                tracing: { random_sampling: { numerator: 0 } }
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
  - name: collector
    load_assignment:
      cluster_name: collector
      endpoints:
      - lb_endpoints:
        - endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 4318 } } }

layered_runtime:
  layers:
  - name: export_at_once
    static_layer:
      tracing.opentelemetry.min_flush_spans: 1
      tracing.zipkin.min_flush_spans: 1
