# The Envoy cluster through which the filter sends detached requests. `run` and `envoy-snippet` create it for you.
execute_cluster: idempotency-execute
