--- # about
# envoy/embedded.yaml with the filter from ECDS: a static Envoy (1.36 or newer) that reads its filter from
# envoy/ecds/idempotency.yaml. A change of that file takes effect without a restart and closes no connection.
#
#   make build && envoy -c envoy/ecds.yaml      (from the project's root: the paths are relative)
#
# docs/howto/recipes.md describes how to change it. With a control plane that serves the resource, replace
# path_config_source with ads or api_config_source.
--- # node
# Required for ECDS.
node: { id: envoy-1, cluster: edge }
--- # filter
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
