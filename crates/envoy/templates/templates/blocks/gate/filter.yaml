{{ head }}
typed_config:
  "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
  extension_config: { name: gate, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.Composite } }
  xds_matcher:
    {%- match passes %}
    {%- when Passes::AllBut(list) %}
    {{ list|indent(4) }}
    on_no_match:
      {% filter indent(6) %}{% include "blocks/gate/action.yaml" %}{% endfilter %}
    {%- when Passes::Claimed %}
    matcher_list:
      matchers:
      - predicate:
          or_matcher:
            predicate:
            {%- for (key, regex) in Self::CLAIM_STATES %}
            - single_predicate:
                input: { name: state, typed_config: { "@type": type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.FilterStateInput, key: {{ key }} } }
                value_match: { safe_regex: { google_re2: {}, regex: "{{ regex }}" } }
            {%- endfor %}
        on_match:
          {% filter indent(10) %}{% include "blocks/gate/action.yaml" %}{% endfilter %}
    {%- endmatch %}
