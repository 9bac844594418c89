name: {{ name }}
{%- if tries_each_address %}
# Envoy tries each address of a name in turn: a service on `localhost` may listen on IPv4 or on IPv6 only.
type: LOGICAL_DNS
dns_lookup_family: ALL
connect_timeout: 5s
{%- else %}
type: {{ address.cluster_type() }}
{%- if address.is_localhost() %}
# The server may listen on IPv4 or on IPv6 only.
dns_lookup_family: ALL
{%- endif %}
connect_timeout: 1s
{%- endif %}
{%- match limits %}
{%- when Limits::Default %}
{%- when Limits::Raised %}
{% include "blocks/many-requests.yaml" %}
{%- when Limits::RaisedForDetached %}
# One caller can have about 1,100 detached requests running on each worker. With the default of 1,024 for all workers,
# it would keep the other callers from the service.
{% include "blocks/many-requests.yaml" %}
{%- endmatch %}
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    # Below the service's own: if the service closes a connection as a request arrives, the outcome is unknown.
    common_http_protocol_options: { idle_timeout: {{ idle_timeout }}{% if is_of_run %}, max_headers_count: {{ MAX_HEADERS }}{% endif %} }
    explicit_http_config: { {{ version.options() }} }
    {%- if removes_internal_mark %}
    # Envoy marks the requests of a detached_direct rule as internal, whoever sent them.
    http_filters:
    - name: not_internal
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
        mutations:
          request_mutations:
          - remove: x-envoy-internal
          {%- if is_of_run %}
          # What a trusted peer has said, if anything. For a peer on loopback, Envoy has appended another address of this machine.
          - remove: x-forwarded-for
          - append: { header: { key: x-forwarded-for, value: "%REQ(x-idempotency-forwarded-for)%" } }
          - append: { header: { key: x-forwarded-for, value: "%REQ(x-envoy-external-address)%" } }
          - remove: x-idempotency-forwarded-for
          - append:
              append_action: OVERWRITE_IF_EXISTS_OR_ADD
              header: { key: x-forwarded-proto, value: "%REQ(x-idempotency-forwarded-proto)%" }
          - remove: x-idempotency-forwarded-proto
          # enable_trailers is meant for responses. Those of a request are in no fingerprint, and no detached execution has them.
          request_trailers_mutations:
          - remove_on_match: { key_matcher: { safe_regex: { regex: ".*" } } }
          {%- endif %}
    - name: envoy.filters.http.upstream_codec
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
    {%- endif %}
load_assignment:
  cluster_name: {{ name }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          {{ address }}
{%- if let Some(tls) = tls %}
{{ tls }}
{%- endif %}
