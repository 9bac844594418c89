name: idempotency
typed_config:
  "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
  # Requests that no rule can cover don't enter the filter. `idempotency validate` checks that a rule covers none of them.
  xds_matcher:
    matcher_tree:
      input:
        name: method
        typed_config:
          "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput
          header_name: ":method"
      exact_match_map:
        map:
          GET: { {{ SKIP }} }
          HEAD: { {{ SKIP }} }
          OPTIONS: { {{ SKIP }} }
    {%- if !covered.is_empty() %}
    {% filter indent(4) %}{% include "blocks/filter/other-paths.yaml" %}{% endfilter %}
    {%- endif %}
  extension_config:
    {{ filter|indent(4) }}
