{{ about }}
{%- if let Some(node) = node %}

{{ node }}
{%- endif %}
{%- if self.needs_internal_listeners() %}

{% include "blocks/internal-listeners.yaml" %}
{%- endif %}
{%- if self.needs_link_runtime() %}

{% include "blocks/link-runtime.yaml" %}
{%- endif %}

admin:
  {%- if let Some(Node::Run { .. }) = node %}
  ignore_global_conn_limit: true
  {%- endif %}
  address:
    {%- match admin %}
    {%- when Admin::Port(socket) %}
    {{ socket }}
    {%- when Admin::Pipe(path) %}
    pipe: { path: {{ path }} }
    {%- endmatch %}

# Limits the connections that clients can open.
overload_manager:
  resource_monitors:
  - name: envoy.resource_monitors.global_downstream_max_connections
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig
      max_active_downstream_connections: {{ self.max_connections() }}

static_resources:
  listeners:
  - {{ listener|indent(4) }}
  {%- if let Some(execution) = execution %}

  - {{ execution|indent(4) }}
  {%- endif %}
  {%- if let Some(Store::Link(link)) = store %}

  - {{ link.listener()|indent(4) }}
  {%- endif %}

  clusters:
  - {{ service|indent(4) }}
  {%- if has_grpc %}

  - {{ service.for_grpc()|indent(4) }}
  {%- endif %}
  {%- if let Some(key_server) = key_server %}

  - {{ key_server|indent(4) }}
  {%- endif %}
  {%- if let Some(execution) = execution %}

  - {{ execution.cluster()|indent(4) }}
  {%- endif %}
  {%- if let Some(store) = store %}

  {{ store|indent(2) }}
  {%- endif %}
  {%- if has_module_server %}

  {% filter indent(2) %}{% include "shipped/module-server.yaml" %}{% endfilter %}
  {%- endif %}
