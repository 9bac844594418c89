apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyExtensionPolicy
metadata: { name: idempotency, namespace: shop }
spec:
  targetRefs: [{ kind: HTTPRoute, name: payments }]
  wasm:
  - name: idempotency
    failOpen: true
    config:
      body_from: reader
      store: { shared_data: {} }
      rules: [{ name: payments, scope: [{ header: x-account-id }], on_abandoned: retain }]
