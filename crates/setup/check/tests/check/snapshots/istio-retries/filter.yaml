apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: { name: idempotency, namespace: shop }
spec:
  phase: STATS
  failStrategy: FAIL_RELOAD
  pluginConfig:
    store: { shared_data: {} }
    rules:
    - name: payments
      match: { path: { prefix: /payments } }
      scope: [{ header: x-account-id }]
      fingerprint: { body: false, headers: [content-digest] }
      on_abandoned: retain
