# What `idempotency envoy-snippet` prints: with --whole the bootstrap, without it the parts to paste.
--- # about
# Made by `idempotency envoy-snippet --whole`: Envoy {{oldest}} or newer with the idempotency filter.
--- # plugin_notes
--- # timeout_of_detached
# Just below execute_timeout, so that the filter learns how an execution ended.
timeout: {{timeout}}
--- # timeout_of_waiting
# The service may take as long as a retry waits for it: wait_timeout.
timeout: {{timeout}}
--- # snippet
{{snippet_filter}}

# At the top level of the bootstrap.
{{extension}}

listeners:
{{execution_listeners}}

{{link_listeners}}

clusters:
{{execution_clusters}}

{{link_clusters}}
--- # snippet_filter
# In the chain of every listener whose requests are to be protected: behind authentication and
# authorization, before the router.
http_filters:
- {{http_filter}}
- {{filter_behind}}
--- # http_filter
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
          GET: { {{skip}} }
          HEAD: { {{skip}} }
          OPTIONS: { {{skip}} }
    {{other_paths}}
  extension_config:
    {{filter}}
--- # skip
action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } }
--- # other_paths
--- # skip_other_paths
on_no_match:
  matcher:
    matcher_list:
      matchers:
      - predicate:
          and_matcher:
            predicate:
            # Any other path, such as /x/../y or /%79, may be another spelling of one that a rule covers.
            - single_predicate:
                {{path}}
                value_match: { safe_regex: { google_re2: {}, regex: '(/[\w-][\w.-]*)*/?(\?.*)?' } }
            - not_matcher:
                {{covered_paths}}
        on_match: { {{skip}} }
--- # several_paths
or_matcher:
  predicate:
  {{covered_path_list}}
--- # covered_path
single_predicate:
  {{path}}
  value_match: { prefix: {{covered_prefix}}, ignore_case: true }
--- # path
input:
  name: path
  typed_config:
    "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput
    header_name: ":path"
