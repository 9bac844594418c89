# Install it in the namespace of the Gateway. It protects all routes.
target: envoy-gateway
registry: registry.example
gateway: eg
paths: [ /payments ]
scope: [ { header: x-account-id } ]
# Only if your authentication overwrites that header.
allowWarnings: [ scope-forgeable ]
# The first listener of each port, as NAMESPACE/GATEWAY/LISTENER.
envoyGateway: { backstop: [ default/eg/http ] }
detached: false    # with true, the retry of a client that has left gets the response
postgres:
  url: postgres://idempotency@db.example.com/payments
  passwordSecret: { name: idempotency }
store: { tokenSecret: { name: idempotency-store } }
