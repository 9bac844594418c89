--- # about
# Istio 1.30 or newer: the filter at the ingress gateway, by TrafficExtensions (alpha), which supersede WasmPlugins.
# docs/howto/istio.md explains it.
--- # kind
TrafficExtension
--- # phase
UNSPECIFIED
--- # filter_spec
wasm:
  {{filter_plugin}}
--- # reader_spec
wasm:
  {{reader_plugin}}
