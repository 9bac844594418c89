name: idempotency
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
  config:
    name: idempotency
    root_id: idempotency
    # Required: the filter holds the request's head while it reads the body. Without it, covered requests
    # fail after body_timeout.
    allow_on_headers_stop_iteration: true
    # After a crash the worker gets a new VM. Never use FAIL_OPEN: requests would run unprotected.
    failure_policy: FAIL_RELOAD
    vm_config:
      # A VM that no other plugin shares and can crash. The embedded store belongs to this id.
      vm_id: idempotency
      runtime: envoy.wasm.runtime.v8
      {{ vm|indent(6) }}
      {%- if is_restricted %}
      {% filter indent(6) %}{% include "blocks/filter/capabilities.yaml" %}{% endfilter %}
      {%- endif %}
    configuration:
      "@type": type.googleapis.com/google.protobuf.StringValue
      # docs/reference/settings.md describes every field; `idempotency validate` checks them.
      value: |
        {{ plugin.json|indent(8) }}
      {%- if let Some(notes) = plugin.notes %}
      {{ notes|indent(6) }}
      {%- endif %}
