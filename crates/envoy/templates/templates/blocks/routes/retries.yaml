retry_policy:
  {%- match self %}
  {%- when Self::Http %}
  # The filter cannot see Envoy's own retries. These conditions only resend requests that never reached
  # the service. Don't add 5xx, reset, per_try_timeout or hedging.
  {%- when Self::Grpc %}
  # The filter cannot see Envoy's own retries. These conditions only resend calls that never reached
  # the service. Don't add unavailable, cancelled or another gRPC status.
  {%- endmatch %}
  retry_on: connect-failure,refused-stream,reset-before-request
  num_retries: 1
