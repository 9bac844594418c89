apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: idempotency-test }
spec:
  gatewayClassName: ${GATEWAY_CLASS}
  listeners:
  - { name: http, port: 80, protocol: HTTP }
  - { name: other, port: 81, protocol: HTTP }
  - { name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [ { name: payments } ] } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: payments }
spec:
  parentRefs: [ { name: idempotency-test, sectionName: http }, { name: idempotency-test, sectionName: https } ]
  hostnames: [ payments.example.com ]
  rules:
  - backendRefs: [ { name: payments, port: 8080 } ]
    timeouts: { request: 25s }
    filters:
    - { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: payments } ] } }
    - { type: CORS, cors: { allowOrigins: [ "https://shop.example.com" ] } }
---
# The filter protects this route too.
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
