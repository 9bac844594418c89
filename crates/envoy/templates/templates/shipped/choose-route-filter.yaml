name: choose-route
# A route below names a rule. If an earlier filter has changed the route, this makes Envoy choose the new one before the
# Wasm module looks. It also removes the module's own headers, which the module can't do without changing the route.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    - remove: x-idempotency-attempt
    - remove: idempotency-protection
    - remove: x-idempotency-needs-body
