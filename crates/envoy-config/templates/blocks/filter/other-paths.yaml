on_no_match:
  matcher:
    matcher_list:
      matchers:
      - predicate:
          and_matcher:
            predicate:
            # Any other path, such as /x/../y or /%79, may be another spelling of one that a rule covers.
            - single_predicate:
                {% filter indent(16) %}{% include "blocks/filter/path-input.yaml" %}{% endfilter %}
                value_match: { safe_regex: { google_re2: {}, regex: '(/[\w-][\w.-]*)*/?(\?.*)?' } }
            - not_matcher:
                {% filter indent(16) %}{% include "blocks/filter/covered-paths.yaml" %}{% endfilter %}
        on_match: { {{ SKIP }} }
