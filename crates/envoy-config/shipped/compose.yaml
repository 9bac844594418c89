--- # about
# envoy/redis.yaml for the containers of compose.yaml: Envoy listens on all addresses, and the service and Redis are found by
# their names.
--- # address
0.0.0.0
--- # upstream_type
STRICT_DNS
--- # upstream_host
payments
--- # redis_type
STRICT_DNS
--- # redis_host
redis
