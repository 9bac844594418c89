# The beginnings of the facts that may differ. testkit's differential/facts.rs writes the facts.

# Such a fact must exist on both sides, with any value.
random:
- "client: date:"
- "client: x-envoy-upstream-service-time:"
- "client: x-request-id:"
- "service: x-request-id:"
- "service: x-envoy-expected-rq-timeout-ms:"
- "span: guid:x-request-id:"
# A fact of its own says whether these name the listener's span.
- "service: traceparent:"
- "service: x-b3-traceid:"
- "service: x-b3-spanid:"
- "service: x-b3-parentspanid:"

# These depend on whether Envoy has read the whole request when it answers by itself.
timing:
- "client: connection: close"
- "span: request_size:"

# The filter adds these, and `--into` lets browsers read them.
added:
- "client: idempotent-outcome: unknown"
- "client: access-control-expose-headers: Idempotent-Replayed,idempotent-outcome,retry-after,x-idempotency-refusal,x-should-retry"

# Each is in "Differences from inline execution" of docs/reference/execution.md, or follows from it. A case
# may add those that only it meets.
different_if_detached:
- "service: x-b3-parentspanid:"
- "service: tracestate: (empty)"
- "span: http.url:"
- "span: response_flags:"
