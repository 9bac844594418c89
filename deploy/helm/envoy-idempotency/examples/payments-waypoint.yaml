# The rule for payments in shadow mode, as docs/deploy/istio.md uses it.
# Install it in the namespace of the services and their waypoint.
target: istio-waypoint
registry: registry.example
gateway: waypoint
services: [ payments ]
paths: [ /payments ]
scope: [ { header: x-account-id } ]
allowWarnings: [ scope-forgeable ]     # only if your authentication overwrites that header
detached: true
redis:
  url: rediss://redis.example.com:6379
  passwordSecret: { name: redis }
module:
  url: file:///module/idempotency.wasm
filter:
  store: { redis: { key_prefix: "idem:waypoint:" } }    # only for a first install
  defaults:
    # `settle` can only resolve records that were stored with the label `caller`. Add it, unless the header is a secret.
    labels: [ method, path, key, { name: order, from: { body: /order_id } } ]
    fingerprint: { authority: host }
    failed_ttl: 7d
    wait_for_service: 10s    # how long a payment waits for a service that is down. It needs `detached`
    mode: shadow
verify: { secret: test-request, args: [ --distinct=/id ] }
