name: idempotency_own_headers
# No client may send these.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
