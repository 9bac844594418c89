--- # file
{{about}}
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
kind: {{kind}}
metadata:
  name: idempotency
  namespace: istio-system
spec:
  # No `match`: a gateway is a CLIENT, so `mode: SERVER` would leave it unprotected. Only a sidecar needs that mode.
  {{gateway}}
  # Not AUTHN, not AUTHZ: a replay must not outlive a revoked grant. The default is behind both, but before CORS, so refusals lack the
  # headers of a corsPolicy.
  phase: {{phase}}
  priority: 0
  {{filter_spec}}
---
apiVersion: extensions.istio.io/v1alpha1
kind: {{kind}}
metadata:
  name: idempotency-body-reader
  namespace: istio-system
spec:
  {{gateway}}
  phase: {{phase}}
  # The higher priority comes first. No plugin between the two may change the body.
  priority: 1
  {{reader_spec}}
--- # about
# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, by WasmPlugins. docs/howto/istio.md explains it.
--- # kind
WasmPlugin
--- # phase
UNSPECIFIED_PHASE
--- # gateway
selector:
  matchLabels:
    istio: ingressgateway
--- # filter_spec
{{filter_plugin}}
--- # reader_spec
{{reader_plugin}}
--- # image
url: oci://REGISTRY/envoy-idempotency:VERSION
# The digest of the image, not of the module. The push prints it.
sha256: "0000000000000000000000000000000000000000000000000000000000000000"
imagePullPolicy: IfNotPresent
pluginName: idempotency
type: HTTP
# Never FAIL_OPEN: requests would run unprotected.
failStrategy: FAIL_RELOAD
--- # reader_plugin
{{image}}
pluginConfig:
  role: body_reader
--- # filter_plugin
{{image}}
# docs/configuration.md describes every field.
pluginConfig:
  body_from: reader
  {{plugin}}
--- # match
# Every host of the route: requests for another one run unprotected.
match: { hosts: [ payments.example.com ], methods: [ POST, PATCH ], path: { prefix: /payments } }
