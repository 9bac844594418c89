{{ head }}
{%- if has_apis || !labels.words.is_empty() || head.is_shadow || head.namespace.is_some() || !head.routing_headers.is_empty() %}

defaults:
  {%- if head.is_shadow %}
  {% include "starter/shadow.yaml" %}
  {%- endif %}
  {%- if let Some(namespace) = head.namespace %}
  {% include "starter/namespace.yaml" %}
  {%- endif %}
  {#- A webhook's scope has the port, so its fingerprint makes no difference. #}
  {%- if has_apis %}
  {% include "starter/port.yaml" %}
  {%- if !head.routing_headers.is_empty() %}
  {% include "starter/routing-headers.yaml" %}
  {%- endif %}
  fingerprint: { authority: {{ head.authority() }}{% if let Some(headers) = head.fingerprint_headers() %}, {{ headers }}{% endif %}, body: { as: value } }
  {%- else if let Some(headers) = head.fingerprint_headers() %}
  {% include "starter/routing-headers.yaml" %}
  fingerprint: { {{ headers }} }
  {%- endif %}
  {%- if !labels.words.is_empty() %}
  {{ labels|indent(2) }}
  {%- endif %}
{%- endif %}

# The filter uses the first rule that matches a request. Change the paths below to the paths of your service.
rules:
{{ rules|join("\n\n") }}
{%- if has_detached && !head.has_section() %}

{% include "starter/execute-cluster.yaml" %}
{%- endif %}

