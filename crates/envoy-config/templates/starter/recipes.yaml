{{ head }}
{%- if has_apis || !labels.words.is_empty() || !head.envoy.is_empty() %}

defaults:
  {%- if !head.envoy.is_empty() %}
  {% include "starter/shadow.yaml" %}
  {%- endif %}
  {#- A webhook's scope has the port, so its fingerprint makes no difference. #}
  {%- if has_apis %}
  # A retry of an API call may arrive on another port.
  fingerprint: { authority: host }
  {%- endif %}
  {%- if !labels.words.is_empty() %}
  {{ labels|indent(2) }}
  {%- endif %}
{%- endif %}

# The first rule that matches applies. Change the paths to those of your service.
rules:
{{ rules|join("\n\n") }}
{%- if has_detached && !head.has_section() %}

{% include "starter/execute-cluster.yaml" %}
{%- endif %}

