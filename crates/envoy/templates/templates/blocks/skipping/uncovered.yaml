# The requests that no rule can cover. `idempotency validate` checks that.
matchers:
- on_match:
    action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } }
  predicate:
    and_matcher:
      predicate:
      {%- if let Some(other_paths) = other_paths %}
      - or_matcher:
          predicate:
          - {{ HeaderTest::regex(":method", SAFE_METHODS)|indent(12) }}
          - {{ other_paths|indent(12) }}
      {%- else %}
      - {{ HeaderTest::regex(":method", SAFE_METHODS)|indent(8) }}
      {%- endif %}
      # After an internal redirect, a request of any method and path may have a claim.
      - not_matcher:
          {{ HeaderTest::prefix(Self::REDIRECT_HEADER, "http")|indent(10) }}
