# An access log with what the filter says about each request, one JSON object a line: put it under `access_log` of the
# HTTP connection manager. docs/operate/monitor.md says how to read it.
#
# Left out on purpose: the Idempotency-Key and the caller. Whoever can read them in a log can ask for the kept answer.
- name: envoy.access_loggers.stdout
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
    log_format:
      json_format:
        time: "%START_TIME%"
        method: "%REQ(:METHOD)%"
        path: "%PATH(NQ)%"
        status: "%RESPONSE_CODE%"
        # The filter's own replies have idempotency_…; the service's have via_upstream.
        details: "%RESPONSE_CODE_DETAILS%"
        flags: "%RESPONSE_FLAGS%"
        duration_ms: "%DURATION%"
        upstream_attempts: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%"
        request_id: "%REQ(X-REQUEST-ID)%"
        # Outcome, rule, attempt, and the first 8 hex digits of the store key; null where the filter did nothing.
        idempotency: "%FILTER_STATE(wasm.idempotency:PLAIN)%"
        # "true" on a replay. Named so by `replay_header`.
        replayed: "%RESP(IDEMPOTENT-REPLAYED)%"
        # The kind of a refusal.
        refusal: "%RESP(X-IDEMPOTENCY-REFUSAL)%"
        # "none" where a request ran without a claim.
        protection: "%RESP(IDEMPOTENCY-PROTECTION)%"
