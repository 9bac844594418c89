node: { id: idempotency, cluster: idempotency }

layered_runtime:
  layers:
  # The listener for Redis, if there is one, stays open while the listener for clients drains.
  - { name: static, static_layer: { redis.drain_close_enabled: 0 } }
  - { name: admin, admin_layer: {} }
