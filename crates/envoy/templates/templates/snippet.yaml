# In the chain of every listener whose requests are to be protected: behind authentication and
# authorization, before the router.
http_filters:
{%- for filter in bootstrap.listener.filters %}
- {{ filter|indent(2) }}
{%- endfor %}
{%- if bootstrap.has_more_listeners() %}

# At the top level of the bootstrap.
{%- if bootstrap.needs_internal_listeners() %}
{% include "blocks/internal-listeners.yaml" %}
{%- endif %}
{%- if bootstrap.needs_link_runtime() %}

# Also at the top level. If you have layers, put this one in front of them.
{% include "blocks/link-runtime.yaml" %}
{%- endif %}

listeners:
{%- if let Some(execution) = bootstrap.execution %}
- {{ execution|indent(2) }}
{%- endif %}
{%- if let Some(Store::Link(link)) = bootstrap.store %}

- {{ link.listener()|indent(2) }}
{%- endif %}

clusters:
{%- if let Some(execution) = bootstrap.execution %}
- {{ execution.cluster()|indent(2) }}
{%- endif %}
{%- if let Some(store) = bootstrap.store %}

{{ store }}
{%- endif %}
{%- else if let Some(store) = bootstrap.store %}

clusters:
{{ store }}
{%- endif %}
