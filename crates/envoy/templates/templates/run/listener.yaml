name: ingress
# A stop drains this listener only, so that running requests can finish and be recorded.
traffic_direction: INBOUND
address:
  {{ address }}
# Otherwise a second Envoy can listen on the same port, and get the retries of this one's requests.
enable_reuse_port: false
per_connection_buffer_limit_bytes: {{ buffer_limit }}
filter_chains:
{%- for chain in chains %}
- {{ chain|indent(2) }}
{%- endfor %}
