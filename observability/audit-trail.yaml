# An audit trail of what the filter decided, without keys, scopes, queries and bodies. Put one of these loggers under `access_log` of
# the HTTP connection manager, and set `log_fields: true` in the filter's configuration.
- name: envoy.access_loggers.file
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog
    path: /var/log/envoy/idempotency-audit.log
    log_format:
      json_format:
        time: "%START_TIME%"
        outcome: "%FILTER_STATE(wasm.idempotency.outcome:PLAIN)%"
        rule: "%FILTER_STATE(wasm.idempotency.rule:PLAIN)%"
        attempt: "%FILTER_STATE(wasm.idempotency.attempt:PLAIN)%"
        record: "%FILTER_STATE(wasm.idempotency.record:PLAIN)%"
        caller: "%FILTER_STATE(wasm.idempotency.caller:PLAIN)%"
        first_trace: "%FILTER_STATE(wasm.idempotency.trace:PLAIN)%"
        trace: "%TRACE_ID%"
        status: "%RESPONSE_CODE%"
        request_id: "%REQ(X-REQUEST-ID)%"
# This one needs Envoy 1.37 or newer, and a cluster `otel-collector`. Envoy drops entries while the collector is away: no request
# waits for it.
- name: envoy.access_loggers.open_telemetry
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.open_telemetry.v3.OpenTelemetryAccessLogConfig
    http_service:
      http_uri: { uri: "http://otel-collector:4318/v1/logs", cluster: otel-collector, timeout: 1s }
    log_name: idempotency
    body: { string_value: "%FILTER_STATE(wasm.idempotency:PLAIN)%" }
    attributes:
      values:
      - { key: idempotency.outcome, value: { string_value: "%FILTER_STATE(wasm.idempotency.outcome:PLAIN)%" } }
      - { key: idempotency.rule, value: { string_value: "%FILTER_STATE(wasm.idempotency.rule:PLAIN)%" } }
      - { key: idempotency.attempt, value: { string_value: "%FILTER_STATE(wasm.idempotency.attempt:PLAIN)%" } }
      - { key: idempotency.record, value: { string_value: "%FILTER_STATE(wasm.idempotency.record:PLAIN)%" } }
      - { key: idempotency.caller, value: { string_value: "%FILTER_STATE(wasm.idempotency.caller:PLAIN)%" } }
      - { key: idempotency.first_trace, value: { string_value: "%FILTER_STATE(wasm.idempotency.trace:PLAIN)%" } }
      - { key: http.response.status_code, value: { string_value: "%RESPONSE_CODE%" } }
      - { key: http.request.id, value: { string_value: "%REQ(X-REQUEST-ID)%" } }
