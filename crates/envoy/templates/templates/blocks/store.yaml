{%- match self %}
{%- when Self::Link(link) -%}
- {{ link.cluster()|indent(2) }}

- {{ link.redis_cluster()|indent(2) }}
{%- when Self::Gateway { name, nodes, tls } -%}
- name: {{ name }}
  type: {{ nodes.cluster_type() }}
  {%- if nodes.is_localhost() %}
  # The server may listen on IPv4 or on IPv6 only.
  dns_lookup_family: ALL
  {%- endif %}
  connect_timeout: 1s
  load_assignment:
    cluster_name: {{ name }}
    endpoints:
    - lb_endpoints:
      {{ nodes|indent(6) }}
  {%- if let Some(tls) = tls %}
  {{ tls|indent(2) }}
  {%- endif %}
{%- when Self::Service { name, nodes } -%}
# It leads to `idempotency serve-store`, which speaks only HTTP/2.
- name: {{ name }}
  type: {{ nodes.cluster_type() }}
  {%- if nodes.is_localhost() %}
  # The server may listen on IPv4 or on IPv6 only.
  dns_lookup_family: ALL
  {%- endif %}
  connect_timeout: 1s
  typed_extension_protocol_options:
    envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
      "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
      explicit_http_config: { http2_protocol_options: {} }
  load_assignment:
    cluster_name: {{ name }}
    endpoints:
    - lb_endpoints:
      {{ nodes|indent(6) }}
{%- endmatch %}
