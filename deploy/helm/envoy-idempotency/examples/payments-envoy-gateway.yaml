# The rule for payments in shadow mode, as docs/deploy/envoy-gateway.md uses it.
# Install it in the namespace of the Gateway.
target: envoy-gateway
registry: registry.example
gateway: eg
paths: [ /payments ]                   # POST and PATCH with this prefix need a key
scope: [ { header: x-account-id } ]    # what identifies a caller
allowWarnings: [ scope-forgeable ]     # only if your authentication overwrites that header
detached: true                         # finishes a request whose client has left
routeTable:                            # NAMESPACE/GATEWAY/LISTENER that clients call
- default/eg/http
- default/eg/https
envoyGateway:
  backstop: [ default/eg/http, default/eg/https ]    # the first listener of each port
redis:
  url: rediss://redis.example.com:6379
  passwordSecret: { name: idempotency-store }
store:
  tokenSecret: { name: idempotency-store }    # admits the proxies to the store service
filter:
  store: { redis: { key_prefix: "idem:edge:" } }    # only for a first install
  defaults:
    # `settle` can only resolve records that were stored with the label `caller`. Add it, unless the header is a secret.
    labels: [ method, path, key, { name: order, from: { body: /order_id } } ]
    fingerprint: { authority: host }
    failed_ttl: 7d
    wait_for_service: 10s    # how long a payment waits for a service that is down. It needs `detached`
    mode: shadow
verify: { secret: test-request, args: [ --distinct=/id ] }
