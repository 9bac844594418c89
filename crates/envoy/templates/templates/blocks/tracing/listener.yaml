name: {{ Tracing::ECHO }}
# Answers with the trace headers that it gets.
internal_listener: {}
bypass_overload_manager: true
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: idempotency_trace
      generate_request_id: false
      http_filters:
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
      route_config:
        virtual_hosts:
        - name: echo
          domains: ["*"]
          routes:
          - match: { prefix: / }
            direct_response: { status: 200 }
            response_headers_to_add:
            {%- for name in Tracing::HEADERS %}
            - header: { key: {{ name }}, value: "%REQ({{ name }})%" }
            {%- endfor %}
