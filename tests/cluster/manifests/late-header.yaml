apiVersion: v1
kind: Secret
metadata: { name: gold }
stringData: { gold: of-gold }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: gold }
spec:
  parentRefs: [ { name: idempotency-test, sectionName: http } ]
  hostnames: [ payments.example.com ]
  rules:
  - matches: [ { headers: [ { name: x-tier, value: gold } ] } ]
    backendRefs: [ { name: payments, port: 8080 } ]
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: SecurityPolicy
metadata: { name: gold }
spec:
  targetRefs: [ { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments } ]
  apiKeyAuth:
    credentialRefs: [ { name: gold } ]
    extractFrom: [ { headers: [ x-api-key ] } ]
    forwardClientIDHeader: x-tier
