# Install it in the namespace of the service's pods.
target: istio-sidecar
registry: registry.example
selector: { app: payments }
serviceAccounts: [ payments ]
paths: [ /payments ]
scope: [ { header: x-account-id } ]
# Only if your authentication overwrites that header.
allowWarnings: [ scope-forgeable ]
detached: false    # with true, the retry of a client that has left gets the response
postgres:
  url: postgres://idempotency@db.example.com/payments
  passwordSecret: { name: idempotency }
