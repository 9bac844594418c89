{%- match self %}
{%- when Self::Internal -%}
envoy_internal_address: { server_listener_name: idempotency_execute }
{%- when Self::Pipe(path) -%}
pipe: { path: {{ path }}, mode: 384 }  # 0600
{%- endmatch %}
