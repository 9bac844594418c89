{%- match peers %}
{%- when Peers::Trusted(ranges) -%}
name: trusted
filter_chain_match:
  source_prefix_ranges:
  {%- for range in ranges %}
  - { address_prefix: "{{ range.network() }}", prefix_len: {{ range.prefix_len() }} }
  {%- endfor %}
{%- when Peers::Others { .. } -%}
name: others
{%- endmatch %}
{%- if run.tls.is_some() %}
transport_socket_connect_timeout: 10s
transport_socket:
  name: envoy.transport_sockets.tls
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
    common_tls_context:
      alpn_protocols: [h2, http/1.1]
      tls_params: { tls_minimum_protocol_version: TLSv1_2 }
      tls_certificate_sds_secret_configs:
      - { name: certificate, sds_config: { path_config_source: { path: {{ Scalar::from_path(run.paths.certificate) }} } } }
{%- endif %}
filters:
- name: envoy.filters.network.http_connection_manager
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
    stat_prefix: ingress
    {% filter indent(4) %}{% include "run/protocol.yaml" %}{% endfilter %}
    {% filter indent(4) %}{% include "run/forwarding.yaml" %}{% endfilter %}
    {% filter indent(4) %}{% include "run/access-log.yaml" %}{% endfilter %}
    {% filter indent(4) %}{% include "run/filters.yaml" %}{% endfilter %}
    {{ routes|indent(4) }}
