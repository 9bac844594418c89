name: idempotency          # the name of the resource, too
config_discovery:
  config_source:
    resource_api_version: V3
    path_config_source:
      path: envoy/ecds/idempotency.yaml
      watched_directory: { path: envoy/ecds }
  type_urls: [ type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm ]
  # Without a default_config, the listener opens only when the resource is there, and requests are refused if it is
  # missing. Never add a default that lets them pass.
