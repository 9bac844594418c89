{{ head }}
{#- A webhook's scope has the port, so its fingerprint makes no difference. #}
{%- if has_apis %}

defaults:
  # A retry of an API call may arrive on another port.
  fingerprint: { authority: host }
{%- endif %}

# The first rule that matches applies. Change the paths to those of your service.
rules:
{{ rules|join("\n\n") }}
{%- if has_detached && head.run.is_empty() %}

{% include "starter/execute-cluster.yaml" %}
{%- endif %}

