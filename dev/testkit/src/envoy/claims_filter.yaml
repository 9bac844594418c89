name: envoy.filters.http.set_filter_state
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
  on_request_headers:
  - object_key: idempotency.jwt_authn
    factory_key: envoy.string
    format_string:
      text_format_source:
        inline_string: "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn)%"
