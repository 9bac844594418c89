# Install it in the namespace of the services and their waypoint.
target: istio-waypoint
registry: registry.example
gateway: waypoint
services: [ payments ]
paths: [ /payments ]
scope: [ { header: x-account-id } ]
# Only if your authentication overwrites that header.
allowWarnings: [ scope-forgeable ]
detached: false    # with true, the retry of a client that has left gets the response
postgres:
  url: postgres://idempotency@db.example.com/payments
  passwordSecret: { name: idempotency }
