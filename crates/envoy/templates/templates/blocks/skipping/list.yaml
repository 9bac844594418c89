{%- match self %}
{%- when Self::Plain(uncovered) -%}
matcher_list:
  {{ uncovered|indent(2) }}
{%- when Self::Anchored(anchor, uncovered) -%}
matcher_list: &{{ anchor }}
  {{ uncovered|indent(2) }}
{%- when Self::Alias(anchor) -%}
matcher_list: *{{ anchor }}
{%- endmatch %}
