{{ head }}
{%- if has_apis || !labels.words.is_empty() || !head.envoy.is_empty() %}

defaults:
  {%- if !head.envoy.is_empty() %}
  {% include "starter/shadow.yaml" %}
  {%- endif %}
  {#- A webhook's scope has the port, so its fingerprint makes no difference. #}
  {%- if has_apis %}
  # A retry of an API call must be the same request, or it gets 422. This setting lets it arrive on another port.
  fingerprint: { authority: host }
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

