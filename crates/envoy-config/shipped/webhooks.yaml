--- # about
# Webhooks of several senders: a completed event doesn't run again, however often its sender delivers it.
#
#   make build && envoy -c envoy/recipes/webhooks.yaml      (from the project's root: the module's path is relative)
#
# `idempotency init --recipe NAME` writes one of these rules with its comments. docs/howto/webhooks.md explains them.
# Each handler must check the sender's signature, and may run twice for an event whose outcome is unknown.
# A restart empties the embedded store: to know events across restarts, take the store of envoy/redis.yaml.
--- # store
"shared_data": { "max_records": 1048576, "max_bytes": 1073741824, "when_full": "reject" }
--- # route_timeout
timeout: 25s
--- # execution_idle
70s
--- # virtual_hosts
- name: payments
  domains: ["*"]
  routes:
  # PayPal waits for 30 s, and its handler may take longer.
  - match: { prefix: "/webhooks/paypal-ipn" }
    route:
      cluster: payments
      timeout: 55s
      {{retries}}
  - match: { prefix: "/" }
    route:
      cluster: payments
      {{route_timeout}}
      {{retries}}
