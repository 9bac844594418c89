# Routes that the second team adds after the install. Each tells the service its name.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: version-2, namespace: "${TEAM_NAMESPACE}" }
spec:
  parentRefs: [ { name: idempotency-test, namespace: "${GATEWAY_NAMESPACE}", sectionName: http } ]
  hostnames: [ payments.example.com ]
  rules:
  - matches: [ { path: { value: /payments/v2 } } ]
    backendRefs: [ { name: payments, namespace: "${GATEWAY_NAMESPACE}", port: 8080 } ]
    filters: [ { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: version-2 } ] } } ]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: catch-all, namespace: "${TEAM_NAMESPACE}" }
spec:
  parentRefs: [ { name: idempotency-test, namespace: "${GATEWAY_NAMESPACE}", sectionName: http } ]
  rules:
  - backendRefs: [ { name: payments, namespace: "${GATEWAY_NAMESPACE}", port: 8080 } ]
    filters: [ { type: RequestHeaderModifier, requestHeaderModifier: { set: [ { name: x-route, value: catch-all } ] } } ]
