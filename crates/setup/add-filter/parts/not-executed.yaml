# The execution listener writes the line of a detached request whose response has reached its client. The test of the
# header spares other requests the expression.
or_filter:
  filters:
  - header_filter: { header: { name: x-idempotency-execution-route-id, present_match: false } }
  - extension_filter:
      name: envoy.access_loggers.extension_filters.cel
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter
        expression: "!has(response.code_details) || response.code_details != 'idempotency_executed'"
