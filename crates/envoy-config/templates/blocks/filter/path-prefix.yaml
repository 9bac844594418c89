single_predicate:
  {% filter indent(2) %}{% include "blocks/filter/path-input.yaml" %}{% endfilter %}
  value_match: { prefix: {{ prefix }}, ignore_case: true }
