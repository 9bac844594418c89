name: {{ execution.cluster_name }}
# Requests stay here for as long as the service works, so the default of 1,024 is low. limits.detached_bytes of the
# filter limits them.
{% include "blocks/many-requests.yaml" %}
{%- if execution.keeps_connections %}
# Only this side closes a connection, so none closes as a request arrives.
{%- else %}
# Each request has a connection of its own. On a shared one, a malformed request or response would end all the others.
{%- endif %}
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    common_http_protocol_options: { {% if execution.keeps_connections %}idle_timeout: 60s{% else %}max_requests_per_connection: 1{% endif %}, max_headers_count: 10000, max_response_headers_kb: 8192 }
    explicit_http_config: { http_protocol_options: { enable_trailers: true } }
load_assignment:
  cluster_name: {{ execution.cluster_name }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          {{ execution.endpoint() }}
