# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, by WasmPlugins. docs/reference/chart.md explains it.
#
# The module is loaded twice. This resource can't set allow_on_headers_stop_iteration, so the filter gets the request's body from a
# reader in front of it. Without the reader, covered requests are refused.
#
# For one gateway pod: each pod has its own store, and a retry that reaches another pod runs again, also after a rollout. For several
# pods, install the chart in deploy/helm/, which adds the service that leads to Redis.
#
# Fill in REGISTRY, VERSION and sha256 in both resources, and the hosts of the rule. Add the VirtualService of
# envoyfilter-embedded.yaml, which limits Istio's retries.
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata:
  name: idempotency
  namespace: istio-system
spec:
  # No `match`: a gateway is a CLIENT, so `mode: SERVER` would leave it unprotected. Only a sidecar needs that mode.
  selector:
    matchLabels:
      istio: ingressgateway
  # Not AUTHN, not AUTHZ: a replay must not outlive a revoked grant. The default is behind both, but before CORS, so refusals lack the
  # headers of a corsPolicy.
  phase: UNSPECIFIED_PHASE
  priority: 0
  url: oci://REGISTRY/envoy-idempotency:VERSION
  # The digest of the image, not of the module. The push prints it.
  sha256: "0000000000000000000000000000000000000000000000000000000000000000"
  imagePullPolicy: IfNotPresent
  pluginName: idempotency
  type: HTTP
  # Never FAIL_OPEN: requests would run unprotected.
  failStrategy: FAIL_RELOAD
  # docs/reference/settings.md describes every field.
  pluginConfig:
    body_from: reader
    store:
      shared_data: { max_records: 131072, max_bytes: 134217728 }
    defaults:
      scope: [ { header: x-account-id } ]
      lock_ttl: 60s
      # The retry of a request that a stopping pod cut off gets 424, and doesn't run again.
      on_abandoned: retain
      record_ttl: 24h
      replay_statuses: [ 2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422 ]
      # Without 408 and 503, which a proxy behind the filter may send for a request that ran. The service's own then block the key, too.
      release_statuses: [ 401, 407, 421, 425, 429, 501 ]
    rules:
    - name: payments
      # Every host of the route: requests for another one run unprotected.
      match: { hosts: [ payments.example.com ], methods: [ POST, PATCH ], path: { prefix: /payments } }
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata:
  name: idempotency-body-reader
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  phase: UNSPECIFIED_PHASE
  # The higher priority comes first. No plugin between the two may change the body.
  priority: 1
  url: oci://REGISTRY/envoy-idempotency:VERSION
  # The digest of the image, not of the module. The push prints it.
  sha256: "0000000000000000000000000000000000000000000000000000000000000000"
  imagePullPolicy: IfNotPresent
  pluginName: idempotency
  type: HTTP
  # Never FAIL_OPEN: requests would run unprotected.
  failStrategy: FAIL_RELOAD
  pluginConfig:
    role: body_reader
