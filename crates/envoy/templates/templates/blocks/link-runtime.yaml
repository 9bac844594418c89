layered_runtime:
  layers:
  # The link to Redis stays open while Envoy drains. This applies to every redis_proxy.
  - { name: idempotency, static_layer: { redis.drain_close_enabled: 0 } }
