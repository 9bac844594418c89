name: idempotency_pause
# `restart-service --payments-only` sets this runtime key to 100 while the service restarts.
match:
  prefix: /
  {%- match requests %}
  {%- when PausedRequests::ByClusterHeader %}
  headers: [{ name: {{ Pinning::CLUSTER_HEADER }}, string_match: { exact: {{ Scalar::json(cluster) }} } }]
  {%- when PausedRequests::GrpcCalls %}
  grpc: {}
  {%- when PausedRequests::All %}
  {%- endmatch %}
  runtime_fraction:
    runtime_key: {{ self.runtime_key() }}
    default_value: { numerator: 0, denominator: HUNDRED }
{%- if is_counted %}
# It then waits until the cluster's circuit breaker for priority HIGH is idle, which counts all payments that have passed.
metadata: { filter_metadata: { idempotency_pause: { counted_cluster: {{ Scalar::json(cluster) }} } } }
{%- endif %}
direct_response: { status: 503{% if has_body %}, body: { inline_string: "the service is restarting" }{% endif %} }
response_headers_to_add: [{ header: { key: {{ PAUSED_HEADER }}, value: "true" } }]
