# A replay, a refusal and the response of a detached execution are local replies of the idempotency filter. They stay as they are.
filter:
  extension_filter:
    name: envoy.access_loggers.extension_filters.cel
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter
      expression: "response.code_details.startsWith('idempotency_')"
body_format_override:
  text_format_source: { inline_string: "%LOCAL_REPLY_BODY%" }
