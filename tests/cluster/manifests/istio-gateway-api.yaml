apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: shop
  annotations: { networking.istio.io/service-type: ClusterIP }
spec:
  gatewayClassName: istio
  listeners:
  - { name: http, port: 80, protocol: HTTP }
  - { name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [ { name: payments } ] } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: payments }
spec:
  parentRefs: [ { name: shop } ]
  hostnames: [ payments.example.com ]
  rules:
  - backendRefs: [ { name: payments, port: 8080 } ]
    filters:
    - { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: payments } ] } }
    - { type: CORS, cors: { allowOrigins: [ "https://shop.example.com" ] } }
