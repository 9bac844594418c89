name: idempotency-reader
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
  config:
    # It copies the body for the filter. Put no other filter between the two.
    name: idempotency-reader
    root_id: idempotency
    failure_policy: FAIL_RELOAD
    vm_config:
      vm_id: idempotency
      runtime: envoy.wasm.runtime.v8
      {{ vm|indent(6) }}
    configuration:
      "@type": type.googleapis.com/google.protobuf.StringValue
      value: '{"role": "body_reader"}'
