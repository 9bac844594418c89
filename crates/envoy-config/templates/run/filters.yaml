http_filters:
# Before a stop, the runtime key `stopping` refuses new requests on open connections, so that none gets a claim.
- name: envoy.filters.http.fault
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault
    abort: { http_status: 503, percentage: { numerator: 0 } }
    abort_percent_runtime: stopping
{%- if let Some(jwt) = run.jwt %}
- {{ jwt|indent(2) }}
{%- endif %}
- name: idempotency
  config_discovery:
    config_source:
      path_config_source: { path: {{ Scalar::from_path(run.paths.filter) }} }
    type_urls: [ type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm ]
{%- if run.config.protects_grpc() %}
- {{ HttpFilter::GrpcLua|indent(2) }}
{%- endif %}
{%- if run.is_transparent %}
# Only the filter knows what it covers. This gives its verdict to the routes.
- name: verdict
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
    clear_route_cache: true
    on_request_headers:
    - object_key: idempotency.verdict
      factory_key: envoy.string
      format_string: { text_format_source: { inline_string: "%FILTER_STATE(wasm.idempotency:PLAIN)%" } }
{%- endif %}
- name: envoy.filters.http.router
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
