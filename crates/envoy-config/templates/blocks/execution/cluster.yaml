name: {{ execution.cluster_name }}
# Requests stay here for as long as the service works, so the default of 1,024 is low. limits.detached_bytes of the
# filter limits them.
{% include "blocks/many-requests.yaml" %}
# HTTP/2 reports a truncated response at once; HTTP/1.1 only when the connection closes.
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    common_http_protocol_options: { max_headers_count: 1000 }
    explicit_http_config: { http2_protocol_options: {} }
load_assignment:
  cluster_name: {{ execution.cluster_name }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          {{ execution.endpoint() }}
