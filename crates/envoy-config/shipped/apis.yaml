--- # about
# APIs whose own specification says how requests are repeated.
#
#   make build && envoy -c envoy/recipes/apis.yaml      (from the project's root: the module's path is relative)
#
# `idempotency init --recipe NAME` writes one of these rules with its comments. docs/howto/apis.md explains them.
--- # filter_in_front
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
--- # virtual_hosts
- name: payments
  domains: ["*"]
  routes:
  # A model call takes long, and may be silent until it ends.
  - match: { path: "/v1/chat/completions" }
    metadata: { filter_metadata: { idempotency: { rule: openai } } }
    route:
      cluster: payments
      timeout: 600s
      idle_timeout: 640s
  - match: { prefix: "/" }
    route:
      cluster: payments
      {{route_timeout}}
      {{retries}}
