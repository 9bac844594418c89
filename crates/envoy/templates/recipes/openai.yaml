# Chat completions of an OpenAI-style API. Its SDKs send no key by themselves, and calls without one run each time.
# Model calls take long: give the route a timeout of 10 minutes, as with `idempotency run --timeout 10m`.
- name: openai
  match: { methods: [POST], path: { exact: /v1/chat/completions } }
  scope: [{ header: x-account-id }]
  missing_key: pass
  fingerprint: { body: { as: value } }
  record_ttl: 24h
  # A stream passes as it arrives. It is kept only if it reaches this event, at which the SDKs disconnect.
  execution: inline
  event_streams: { last_event: "data: [DONE]" }
  # About 8,000 chunks of 250 bytes.
  max_response_body_bytes: 2097152
  # The SDKs retry only twice, so an early retry waits for the first call.
  in_flight: wait
  wait_timeout: 30s
  # Don't make x-should-retry the header of not_processed: it also follows a call that ran.
  on_abandoned: retain
  refusals:
    store_unavailable: &server_error { body: { error: { message: "${detail}", type: server_error, param: null, code: "${refusal}" } } }
    store_full: *server_error
    failed: *server_error
    abandoned: *server_error
    default: { body: { error: { message: "${detail}", type: invalid_request_error, param: null, code: "${refusal}" } } }
