name: idempotency
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter
  dynamic_module_config:
    {%- match module %}
    {%- when NativeModule::SearchPath %}
    # libidempotency.so, in the folder that ENVOY_DYNAMIC_MODULES_SEARCH_PATH names.
    name: idempotency
    {%- when NativeModule::File(path) %}
    module: { local: { filename: {{ path }} } }
    {%- when NativeModule::InPod %}
    # A file in the gateway's pod. Never `remote`: if the download fails, Envoy leaves the filter out, and requests run unprotected.
    module: { local: { filename: /etc/envoy-modules/libidempotency.so } }
    {%- endmatch %}
  # The name of the table, unless the store has a namespace.
  filter_name: idempotency
  filter_config:
    "@type": type.googleapis.com/google.protobuf.StringValue
    # The same configuration as that of the Wasm module.
    value: |
      {{ plugin.json|indent(6) }}
    {%- if let Some(notes) = plugin.notes %}
    {{ notes|indent(4) }}
    {%- endif %}
