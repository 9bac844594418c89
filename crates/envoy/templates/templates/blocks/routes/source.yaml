{%- match self %}
{%- when Self::Inline(host) -%}
route_config:
  name: ingress
  virtual_hosts:
  {{ host|indent(2) }}
{%- when Self::Repeated(host) -%}
route_config:
  name: idempotency_execute
  # These must be the routes of the main listener: use an alias, or RDS.
  virtual_hosts:
  {{ host|indent(2) }}
{%- when Self::Anchored(host) -%}
route_config:
  name: ingress
  virtual_hosts: &payments_hosts
  {{ host|indent(2) }}
{%- when Self::Table(table) -%}
route_config:
  {{ table|indent(2) }}
{%- when Self::Copied -%}
{%- when Self::Alias -%}
route_config:
  name: idempotency_execute
  virtual_hosts: *payments_hosts
{%- when Self::File { name, path, names_api_version } -%}
rds:
  route_config_name: {{ name }}
  config_source:
    {%- if names_api_version %}
    resource_api_version: V3
    {%- endif %}
    path_config_source: { path: {{ path }} }
{%- endmatch %}
