# The rule for payments in shadow mode, as docs/deploy/envoy-gateway.md uses it.
# Install it in the namespace of the Gateway.
target: envoy-gateway
registry: registry.example             # if it needs a password, add `imagePullSecret`
gateway: eg                            # the name of your Gateway
paths: [ /payments ]                   # POST and PATCH with this prefix need a key
scope: [ { header: x-account-id } ]    # what identifies a caller
allowWarnings: [ scope-forgeable ]     # only if your authentication overwrites that header
detached: true                         # finishes a request whose client has left
routeTable:                            # NAMESPACE/GATEWAY/LISTENER that clients call
- default/eg/http
- default/eg/https
envoyGateway:
  backstop: [ default/eg/http, default/eg/https ]    # the first listener of each port
postgres:                              # for a private CA, add `caSecret`, the name of a Secret with ca.crt
  url: postgres://idempotency@db.example.com/payments
  passwordSecret: { name: idempotency-store }
store:
  tokenSecret: { name: idempotency-store }    # admits the proxies to the store service
filter:
  # Each release needs its own prefix, also in PostgreSQL. Retries would miss their records if you changed it later.
  store: { redis: { key_prefix: "idem:edge:" } }
  defaults:
    # `settle` can only resolve records that were stored with the label `caller`. Add it, unless the header is a secret.
    labels: [ method, path, key, { name: order, from: { body: /order_id } } ]
    fingerprint: { authority: host }
    failed_ttl: 7d
    wait_for_service: 10s    # how long a payment waits for a service that is down. It needs `detached`
    mode: shadow
verify: { secret: test-request, args: [ --distinct=/id ] }    # a field of the response that differs for each payment
