# The rule for payments in shadow mode, as docs/deploy/istio.md uses it.
# Install it in the namespace of the gateway's pods.
target: istio-gateway
registry: registry.example
selector: { istio: ingressgateway }    # the labels of the gateway's pods
serviceAccounts: [ istio-ingressgateway-service-account ]    # of those pods
hosts: [ payments.example.com ]        # every host of the route
paths: [ /payments ]                   # POST and PATCH with this prefix need a key
scope: [ { header: x-account-id } ]    # what identifies a caller
allowWarnings: [ scope-forgeable ]     # only if your authentication overwrites that header
detached: true                         # finishes a request whose client has left
routeTable: [ http.8080 ]              # the routes of the ports that clients call
redis:
  url: rediss://redis.example.com:6379
  passwordSecret: { name: redis }
module:
  url: file:///module/idempotency.wasm # step 2 puts it there
filter:
  store: { redis: { key_prefix: "idem:gateway:" } }    # only for a first install
  defaults:
    # `settle` can only resolve records that were stored with the label `caller`. Add it, unless the header is a secret.
    labels: [ method, path, key, { name: order, from: { body: /order_id } } ]
    fingerprint: { authority: host }
    failed_ttl: 7d
    mode: shadow
verify: { secret: test-request, args: [ --distinct=/id ] }
