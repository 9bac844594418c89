# Install it in the namespace of the routes.
target: envoy-gateway
registry: registry.example
gateway: eg
routes: [ payments ]
paths: [ /payments ]
scope: [ { header: x-account-id } ]
redis:
  url: rediss://redis.example.com:6379
  passwordSecret: { name: redis }
store:
  tokenSecret: { name: idempotency-store }
