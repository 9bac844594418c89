{%- match execution.address %}
{%- when ExecutionAddress::Internal -%}
envoy_internal_address: { server_listener_name: {{ execution.name }} }
{%- when ExecutionAddress::Pipe(path) -%}
pipe: { path: {{ path }}, mode: 384 }  # 0600
{%- endmatch %}
