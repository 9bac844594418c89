# Install it in the namespace of the gateway's pods.
target: istio-gateway
registry: registry.example
# For a Gateway of the Gateway API, set `gateway: NAME` in place of these two.
selector: { istio: ingressgateway }
serviceAccounts: [ istio-ingressgateway-service-account ]
hosts: [ payments.example.com ]
paths: [ /payments ]
scope: [ { header: x-account-id } ]
# Only if your authentication overwrites that header.
allowWarnings: [ scope-forgeable ]
detached: false    # with true, the retry of a client that has left gets the response
postgres:
  url: postgres://idempotency@db.example.com/payments
  passwordSecret: { name: idempotency }
