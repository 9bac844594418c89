url: oci://REGISTRY/envoy-idempotency:VERSION
# The digest of the image, not of the module. The push prints it.
sha256: "0000000000000000000000000000000000000000000000000000000000000000"
imagePullPolicy: IfNotPresent
pluginName: idempotency
type: HTTP
# Never FAIL_OPEN: requests would run unprotected.
failStrategy: FAIL_RELOAD
{%- match self %}
{%- when Self::Filter(plugin) %}
# docs/reference/settings.md describes every field.
pluginConfig:
  body_from: reader
  {{ plugin|indent(2) }}
{%- when Self::Reader %}
pluginConfig:
  role: body_reader
{%- endmatch %}
