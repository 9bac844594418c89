apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: idempotency-test }
spec:
  gatewayClassName: ${GATEWAY_CLASS}
  listeners:
  - { name: http, port: 80, protocol: HTTP, allowedRoutes: { namespaces: { from: All } } }
  - { name: other, port: 81, protocol: HTTP }
  - { name: unlisted, port: 82, protocol: HTTP }
  - { name: https, port: 443, protocol: HTTPS, hostname: payments.example.com, tls: { certificateRefs: [ { name: payments } ] } }
  - name: team
    port: 443
    protocol: HTTPS
    hostname: team.example.com
    tls: { certificateRefs: [ { name: team } ] }
    allowedRoutes: { namespaces: { from: All } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: payments }
spec:
  parentRefs:
  - { name: idempotency-test, sectionName: http }
  - { name: idempotency-test, sectionName: https }
  - { name: idempotency-test, sectionName: unlisted }
  hostnames: [ payments.example.com ]
  rules:
  - backendRefs: [ { name: payments, port: 8080 } ]
    timeouts: { request: 25s }
    filters:
    - { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: payments } ] } }
    - { type: CORS, cors: { allowOrigins: [ "https://shop.example.com" ] } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: denying }
spec:
  parentRefs: [ { name: idempotency-test, sectionName: other } ]
  hostnames: [ payments.example.com ]
  rules:
  - backendRefs: [ { name: payments, port: 8081 } ]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: { name: payments }
spec:
  parentRefs: [ { name: idempotency-test, sectionName: http } ]
  hostnames: [ grpc.example.com ]
  rules:
  - backendRefs: [ { name: payments, port: 8082 } ]
---
# A second team, whose routes lead to the same service, so that its ledger counts their payments.
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: { name: team }
spec:
  from: [ { group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: "${TEAM_NAMESPACE}" } ]
  to: [ { group: "", kind: Service, name: payments } ]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: team, namespace: "${TEAM_NAMESPACE}" }
spec:
  parentRefs: [ { name: idempotency-test, namespace: "${GATEWAY_NAMESPACE}" } ]
  hostnames: [ team.example.com ]
  rules:
  - backendRefs: [ { name: payments, namespace: "${GATEWAY_NAMESPACE}", port: 8080 } ]
