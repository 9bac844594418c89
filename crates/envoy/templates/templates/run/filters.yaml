http_filters:
{%- if let Peers::Others { .. } = peers %}
# Tells the access log that the peer has sent forwarding headers.
- name: forwarded
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_to_metadata.v3.Config
    request_rules:
    - { header: x-idempotency-forwarded-mark, remove: true, on_header_present: { metadata_namespace: idempotency, key: forwarded, value: "yes" } }
{%- endif %}
# Before a stop, the runtime key `stopping` refuses new requests on open connections, so that none gets a claim.
- name: envoy.filters.http.fault
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault
    abort: { http_status: 503, percentage: { numerator: 0 } }
    abort_percent_runtime: stopping
{%- if let Some(jwt) = run.jwt %}
- {{ jwt|indent(2) }}
{%- if !jwt.clients.is_empty() %}
- {% filter indent(2) %}{% include "run/jwt-client.yaml" %}{% endfilter %}
{%- endif %}
{%- endif %}
{%- if let Some(key) = run.forwarded_key %}
{%- if !key.compared.is_empty() %}
- {% filter indent(2) %}{% include "run/one-key.yaml" %}{% endfilter %}
{%- endif %}
{%- endif %}
{%- if let Peers::Others { .. } = peers %}
{%- if run.trust.has_proxies() %}
# The routes name the headers, because those change with the rules.
- name: hide_scope
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
{%- endif %}
{%- endif %}
- {{ filter|indent(2) }}
{%- if run.config.protects_grpc() %}
- {{ HttpFilter::GrpcLua|indent(2) }}
{%- endif %}
{%- if run.is_transparent %}
# Only the filter knows what it covers. This gives its verdict to the routes.
- name: verdict
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
    {%- if !run.is_envoy_old %}
    clear_route_cache: true
    {%- endif %}
    on_request_headers:
    - object_key: idempotency.verdict
      factory_key: envoy.string
      format_string: { text_format_source: { inline_string: "%FILTER_STATE(wasm.idempotency:PLAIN)%" } }
{%- if run.is_envoy_old %}
- name: reroute
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
    default_source_code: { inline_string: "{{ crate::run::REROUTE_SCRIPT }}" }
{%- endif %}
{%- endif %}
- name: envoy.filters.http.router
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
