name: idempotency-grpc
# Envoy gives a filter's own answer to a gRPC call no body. This gives it an empty one, which the Wasm module fills with the
# stored messages. Keep it right behind the filter.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
  extension_config:
    name: lua
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
      default_source_code:
        inline_string: |
          {% include "blocks/filter/grpc.lua" %}
  # Other responses don't enter Lua, which saves CPU time.
  xds_matcher:
    matcher_list:
      matchers:
      - predicate:
          not_matcher:
            single_predicate:
              input:
                name: needs-body
                typed_config:
                  "@type": type.googleapis.com/envoy.type.matcher.v3.HttpResponseHeaderMatchInput
                  header_name: x-idempotency-needs-body
              value_match: { exact: "1" }
        on_match:
          action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } }
