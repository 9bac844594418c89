apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: { name: idempotency, namespace: shop }
spec:
  phase: AUTHN
  failStrategy: FAIL_OPEN
  pluginConfig:
    store: { shared_data: {} }
    rules:
    - name: payments
      match: { path: { prefix: /payments } }
      scope: [{ header: x-account-id }]
      on_abandoned: retain
