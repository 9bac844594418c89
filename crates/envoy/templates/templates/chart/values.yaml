# The values of the Helm chart. `helm show values CHART` explains each.
{%- for setting in settings %}
{%- for comment in setting.about.lines() %}
# {{ comment }}
{%- endfor %}
{{ setting.name }}: {{ setting.value }}
{%- endfor %}

filter:
  {{ filter.trim()|indent(2) }}

