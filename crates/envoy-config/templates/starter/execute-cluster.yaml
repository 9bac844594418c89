# The name under which `run` and `envoy-snippet` set up detached execution in Envoy.
execute_cluster: idempotency-execute
