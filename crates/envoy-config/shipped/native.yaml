--- # about
# A static Envoy (1.39 or newer) with the filter as a native module, in front of one service. Experimental: docs/native.md says what it
# does not have.
#
#   make native && ENVOY_DYNAMIC_MODULES_SEARCH_PATH=dist envoy -c envoy/native.yaml      (from the project's root)
#
# The records are in the memory of this Envoy process. All its workers share them, and a restart loses them.
--- # internal_listeners
--- # execution_listens
# A socket that only Envoy's user can open. Envoy sends detached requests of a native module from its main thread, which can't reach
# internal listeners.
address:
  {{execution_address}}
--- # execution_address
pipe: { path: {{execution_socket}}, mode: 384 }  # 0600
--- # module_source
# libidempotency.so, in the folder that ENVOY_DYNAMIC_MODULES_SEARCH_PATH names.
name: idempotency
--- # module_file
module: { local: { filename: {{module}} } }
--- # execution_socket
/tmp/idempotency-execute.sock
--- # filter
name: idempotency
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter
  dynamic_module_config:
    {{module_source}}
  # The name of the table, unless the store has a namespace.
  filter_name: idempotency
  filter_config:
    "@type": type.googleapis.com/google.protobuf.StringValue
    # The same configuration as that of the Wasm module.
    value: |
      {{plugin}}
    {{plugin_notes}}
