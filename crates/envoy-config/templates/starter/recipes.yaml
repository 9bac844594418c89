{{ head }}
{%- if has_apis || !labels.words.is_empty() || head.is_shadow || head.namespace.is_some() %}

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
  fingerprint: { authority: {{ head.authority() }}, body: { as: value } }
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

