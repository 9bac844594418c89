# Every request here has a claim, so the retry guard applies to all.
- name: idempotency_claimed
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
    on_request_headers:
    - object_key: wasm.idempotency.claimed
      factory_key: envoy.string
      format_string: { text_format_source: { inline_string: "true" } }
