# Istio 1.27 or newer: the filter at the ingress gateway by a WasmPlugin, for routes where the head of a request says enough.
#
# Two limits:
# - It can't set allow_on_headers_stop_iteration, so the body is no part of the fingerprint: a reused key with another body of
#   the same length is answered with the first one's result, unless clients send content-digest.
# - It can't add the way to Redis; the store is each pod's own.
# Where either matters, use an EnvoyFilter.
#
# Fill in REGISTRY, VERSION and sha256. Add the VirtualService of envoyfilter-embedded.yaml: Istio's retries must be off here, too.
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata:
  name: idempotency
  namespace: istio-system
spec:
  selector:
    matchLabels:
      istio: ingressgateway
  match:
  - mode: SERVER
  url: oci://REGISTRY/envoy-idempotency:VERSION
  # The digest of the image, as the push printed it (not that of the module).
  sha256: "0000000000000000000000000000000000000000000000000000000000000000"
  imagePullPolicy: IfNotPresent
  pluginName: idempotency
  type: HTTP
  # Not AUTHN, not AUTHZ: a replay must not outlive a revoked grant. The default puts it behind both, before the router.
  phase: UNSPECIFIED_PHASE
  # Never FAIL_OPEN: requests would run unprotected.
  failStrategy: FAIL_RELOAD
  pluginConfig:
    store:
      shared_data: { max_records: 131072, max_bytes: 134217728 }
    defaults:
      scope: [ { header: x-account-id } ]
      lock_ttl: 60s
      record_ttl: 24h
      replay_statuses: [ 2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422 ]
      release_statuses: [ 401, 407, 421, 425, 429, 501 ]
      # The head only. Two bodies of one length under one key count as one request, unless clients send content-digest.
      fingerprint: { body: false, headers: [ content-digest, content-length ] }
    rules:
    - name: payments
      match: { methods: [ POST, PATCH ], path: { prefix: /payments } }
