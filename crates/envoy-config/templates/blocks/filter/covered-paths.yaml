{%- if let [path] = covered.as_slice() -%}
{{ path }}
{%- else -%}
or_matcher:
  predicate:
  {%- for path in covered %}
  - {{ path|indent(4) }}
  {%- endfor %}
{%- endif %}
