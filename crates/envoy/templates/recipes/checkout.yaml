# The Agentic Commerce Protocol (rfc.agentic_checkout, with SEP 120).
- name: checkout
  match: { methods: [POST], path: { prefix: /checkout_sessions } }
  # A key belongs to one caller and one endpoint.
  scope: [{ header: x-account-id }, { property: [request, url_path] }]
  fingerprint: { body: { as: value } }
  record_ttl: 24h
  # An agent that times out gets the response with its retry.
  execution: detached
  execute_timeout: 30s
  on_abandoned: retain
  # The protocol runs a retry after a 5xx: a handler that answers 5xx or 408 must not have charged, or must add
  # `x-idempotency-control: outcome=fail`.
  # validate --allow on_failure@rule/checkout
  on_failure: release
  control: { header: x-idempotency-control }
  refusals:
    missing_key: { body: { type: invalid_request, code: idempotency_key_required, message: "${detail}" } }
    in_flight: { body: { type: invalid_request, code: idempotency_in_flight, message: "${detail}" } }
    mismatch: { body: { type: invalid_request, code: idempotency_conflict, message: "${detail}" } }
    failed: &processing_error { body: { type: processing_error, code: "${refusal}", message: "${detail}" } }
    abandoned: *processing_error
    response_not_kept: *processing_error
    store_unavailable: &service_unavailable { body: { type: service_unavailable, code: "${refusal}", message: "${detail}" } }
    store_full: *service_unavailable
    execution_unavailable: *service_unavailable
    default: { body: { type: invalid_request, code: "${refusal}", message: "${detail}" } }
