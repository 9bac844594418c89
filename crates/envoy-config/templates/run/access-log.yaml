json_format:
  time: "%START_TIME%"
  method: "%REQ(:METHOD)%"
  path: "%PATH(NQ)%"
  status: "%RESPONSE_CODE%"
  grpc_status: "%GRPC_STATUS(SNAKE_STRING)%"
  duration_ms: "%DURATION%"
  idempotency: "%FILTER_STATE(wasm.idempotency:PLAIN)%"
  {% filter indent(2) %}{% include "run/access-log-upstream.yaml" %}{% endfilter %}
