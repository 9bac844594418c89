# A whole bootstrap: a listener with the filter on its embedded store, in front of one service. The other files add to it, or
# have other parts of the same names.
--- # file
{{about}}

{{node}}

{{extension}}

admin:
  address:
    {{admin_address}}

# Limits the connections that clients can open.
overload_manager:
  resource_monitors:
  - name: envoy.resource_monitors.global_downstream_max_connections
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig
      max_active_downstream_connections: 10000

static_resources:
  listeners:
  - {{ingress}}

  {{execution_listeners}}

  {{link_listeners}}

  clusters:
  - {{payments}}

  - {{grpc_cluster}}

  {{execution_clusters}}

  {{link_clusters}}

  {{more_clusters}}
--- # about
--- # node
--- # extension
--- # execution_listeners
--- # execution_clusters
--- # link_listeners
--- # link_clusters
--- # more_clusters
--- # grpc_cluster
--- # grpc_route
--- # http2_window
--- # address
127.0.0.1
--- # port
10000
--- # admin_address
socket_address: { address: {{admin_host}}, port_value: {{admin_port}} }
--- # admin_host
127.0.0.1
--- # admin_port
9901
--- # internal_listeners
bootstrap_extensions:
- name: envoy.bootstrap.internal_listener
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
--- # ingress
name: ingress
# Before a stop, `POST /drain_listeners?inboundonly` drains this listener only, so that running requests can finish
# and be recorded.
traffic_direction: INBOUND
address:
  socket_address: { address: {{address}}, port_value: {{port}} }
{{socket_options}}
# The filter buffers the whole request body. Keep this above every max_request_body_bytes; otherwise Envoy
# answers 413 first.
per_connection_buffer_limit_bytes: {{buffer_limit}}
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: ingress
      # With normalized paths a retry has the fingerprint of its first attempt, and no spelling of a path
      # leads to another route.
      normalize_path: true
      merge_slashes: true
      path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
      # Removes the x-envoy-* headers that clients send. Some of them ask for retries.
      use_remote_address: true
      {{http2_window}}
      {{idle}}
      {{upgrades}}
      access_log:
      - name: envoy.access_loggers.stdout
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
          log_format:
            {{log_format}}
      http_filters:
      # Put authentication and authorization here, before idempotency: a replay must not outlive a revoked grant.
      # They also set or check the header that the scope below uses. This file has none, so callers can claim
      # any identity.
      - {{filter_in_front}}
      - {{http_filter}}
      - {{filter_behind}}
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
      {{routes}}
--- # socket_options
--- # upgrades
--- # log_format
# The last field is the filter's: outcome, rule, attempt, and the first 8 hex digits of the store key.
text_format_source:
  inline_string: "[%START_TIME%] %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %FILTER_STATE(wasm.idempotency:PLAIN)%\n"
--- # filter_in_front
--- # filter_behind
--- # buffer_limit
2097152
--- # idle
# Ends requests that hang, such as those of a crashed Wasm VM. Keep it above the route's timeout.
stream_idle_timeout: {{execution_idle}}
--- # execution_idle
20s
--- # http_filter
{{filter}}
--- # filter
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
      code:
        {{code}}
      {{environment}}
      {{capabilities}}
    configuration:
      "@type": type.googleapis.com/google.protobuf.StringValue
      # docs/configuration.md describes every field; `make check-config` checks them.
      value: |
        {{plugin}}
      {{plugin_notes}}
--- # environment
--- # capabilities
--- # code
local: { filename: {{module}} }
--- # module
dist/idempotency.wasm
--- # plugin
{
  "store": {
    {{store}}
  },
  {{execute_cluster}}
  "defaults": {
    "scope": [ { "header": "x-account-id" } ],
    "lock_ttl": "60s",
    "record_ttl": "24h",
    "trust_route_retries": true
  },
  "rules": [
    {
      "name": "atomic",
      "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/atomic/" } },
      "on_failure": "release"
    },
    {{detached_rule}}
    {
      "name": "payments",
      "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/" } },
      "on_failure": "retain"
    }
  ]
}
--- # store
"shared_data": { "max_records": 131072, "max_bytes": 134217728, "when_full": "reject" }
--- # execute_cluster
--- # detached_rule
--- # plugin_notes
# The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
# run again. `payments`: all others; after an error the outcome is unknown, so they don't run again.
# trust_route_retries is true because the retry_policy below is safe. Change them together.
# validate --allow on_failure@rule/atomic
--- # routes
route_config:
  name: ingress
  virtual_hosts:
  {{virtual_hosts}}
--- # virtual_hosts
- name: payments
  domains: ["*"]
  routes:
  - {{grpc_route}}
  - match: { prefix: "/" }
    # A route can choose its rule, or turn the filter off. Behind other filters, see "A changed route" in docs/limits.md.
    #   metadata: { filter_metadata: { idempotency: { rule: payments } } }      or { off: true }
    route:
      cluster: payments
      {{route_timeout}}
      {{host_rewrite}}
      {{retries}}
--- # route_timeout
timeout: 15s
--- # host_rewrite
--- # own_host
# A service with TLS answers to the name in its certificate.
host_rewrite_literal: {{upstream_authority}}
append_x_forwarded_host: true
--- # retries
retry_policy:
  # The filter cannot see Envoy's own retries. These conditions only resend requests that never reached
  # the service. Don't add 5xx, reset, per_try_timeout or hedging.
  retry_on: connect-failure,refused-stream,reset-before-request
  num_retries: 1
--- # payments
name: {{upstream_name}}
{{upstream_kind}}
{{upstream_limits}}
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    # Below the service's own: if the service closes a connection as a request arrives, the outcome is unknown.
    common_http_protocol_options: { idle_timeout: {{upstream_idle}} }
    explicit_http_config: { {{upstream_protocol}} }
    {{upstream_filters}}
load_assignment:
  cluster_name: {{upstream_name}}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          socket_address: { address: {{upstream_host}}, port_value: {{upstream_port}} }
{{upstream_tls}}
--- # upstream_name
payments
--- # upstream_protocol
http_protocol_options: {}
--- # http2
http2_protocol_options: {}
--- # upstream_kind
type: {{upstream_type}}
connect_timeout: 1s
--- # upstream_idle
4s
--- # upstream_tls
--- # verified_upstream
transport_socket:
  name: envoy.transport_sockets.tls
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
    {{upstream_sni}}
    common_tls_context:
      tls_params: { tls_minimum_protocol_version: TLSv1_2, tls_maximum_protocol_version: TLSv1_3 }
      validation_context:
        trusted_ca: { filename: {{upstream_ca}} }
        # Without this, Envoy accepts any certificate of the CA.
        match_typed_subject_alt_names:
        - { san_type: {{upstream_name_type}}, matcher: { exact: {{upstream_host}} } }
--- # many_requests
circuit_breakers:
  thresholds:
  - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
--- # upstream_filters
--- # upstream_filters_of_direct
# Envoy marks the requests of a detached_direct rule as internal, whoever sent them.
http_filters:
- name: not_internal
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      request_mutations:
      - remove: x-envoy-internal
      {{trailer_mutations}}
- name: envoy.filters.http.upstream_codec
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
--- # trailer_mutations
--- # idle_of_direct
# Ends requests that hang, such as those of a crashed Wasm VM. Keep it above every execute_timeout.
stream_idle_timeout: {{direct_idle}}
--- # direct_idle
40s
--- # upstream_limits
--- # upstream_type
STATIC
--- # upstream_host
127.0.0.1
--- # upstream_port
8080
