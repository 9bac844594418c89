{{ about }}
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
kind: {{ kind.name() }}
metadata:
  name: idempotency
  namespace: istio-system
spec:
  # No `match`: a gateway is a CLIENT, so `mode: SERVER` would leave it unprotected. Only a sidecar needs that mode.
  {% filter indent(2) %}{% include "shipped/istio/selector.yaml" %}{% endfilter %}
  # Not AUTHN, not AUTHZ: a replay must not outlive a revoked grant. The default is behind both, but before CORS, so refusals lack the
  # headers of a corsPolicy.
  phase: {{ kind.default_phase() }}
  priority: 0
  {%- if let PluginResource::TrafficExtension = kind %}
  wasm:
    {{ filter|indent(4) }}
  {%- else %}
  {{ filter|indent(2) }}
  {%- endif %}
---
apiVersion: extensions.istio.io/v1alpha1
kind: {{ kind.name() }}
metadata:
  name: idempotency-body-reader
  namespace: istio-system
spec:
  {% filter indent(2) %}{% include "shipped/istio/selector.yaml" %}{% endfilter %}
  phase: {{ kind.default_phase() }}
  # The higher priority comes first. No plugin between the two may change the body.
  priority: 1
  {%- if let PluginResource::TrafficExtension = kind %}
  wasm:
    {{ reader|indent(4) }}
  {%- else %}
  {{ reader|indent(2) }}
  {%- endif %}
