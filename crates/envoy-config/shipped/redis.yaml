--- # about
# A static Envoy (1.36 or newer) with the filter on a Redis that every Envoy shares, in front of one service.
#
#   make build && envoy -c envoy/redis.yaml      (from the project's root: the module's path is relative)
#
# The filter reaches Redis through Envoy's own Redis client:
#
#   filter --one open stream a worker--> cluster redis-link -> listener redis_proxy (internal)
#     -> cluster redis: AUTH, TLS and health checks are configured there
#
# Use a separate Redis with maxmemory-policy noeviction. Every record has an expiry, so a volatile-* policy would evict
# claims of running requests.
