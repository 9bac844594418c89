# The link: the way to Redis, inside Envoy. It stands here only; every configuration with a Redis has it from here.
--- # extension
{{internal_listeners}}
--- # store
"redis": { "cluster": "{{link_name}}", "timeout": "250ms", "key_prefix": "idem:", "format": "compact" }
--- # link_listeners
- {{proxy_listener}}
--- # link_clusters
- {{link_cluster}}

- {{redis_cluster}}
--- # listener_prefix
--- # listener_stats
--- # cluster_prefix
--- # proxy_listener
name: {{listener_prefix}}redis_proxy
{{listener_stats}}
internal_listener: {}
filter_chains:
- filters:
  - name: envoy.filters.network.redis_proxy
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
      stat_prefix: {{listener_prefix}}redis
      settings:
        {{redis_settings}}
      prefix_routes:
        catch_all_route: { cluster: {{cluster_prefix}}redis }
--- # redis_settings
# Keep it below half of store.redis.timeout.
op_timeout: {{op_timeout}}
enable_redirection: true
# Every script is longer. With a short command that is never sent, the filter ends a connection to a former primary.
max_buffer_size_before_flush: 128
buffer_flush_timeout: 60s
--- # op_timeout
0.1s
--- # link_cluster
name: {{link_name}}
# The filter's stream goes to redis_proxy as TCP.
upstream_config:
  name: envoy.upstreams.http.tcp
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.tcp.v3.TcpConnectionPoolProto
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    explicit_http_config: { http_protocol_options: {} }
    http_filters:
    # gRPC puts 5 bytes before each message, which Redis must not see. This WebAssembly module of 280 bytes removes them, and
    # puts them before the replies. Its source is crates/envoy-config/parts/framing.wat.
    - name: framing
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
        config:
          vm_config:
            runtime: envoy.wasm.runtime.v8
            code: { local: { inline_bytes: "{{framing}}" } }
    - name: envoy.filters.http.upstream_codec
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
load_assignment:
  cluster_name: {{link_name}}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          envoy_internal_address: { server_listener_name: {{listener_prefix}}redis_proxy }
--- # framing
AGFzbQEAAAABGQRgBX9/f39/AX9gAABgAX8Bf2ADf39/AX8CHgEDZW52FnByb3h5X3NldF9idWZmZXJfYnl0ZXMAAAMFBAECAwMFAwEAAQdwBQZtZW1vcnkCABdwcm94eV9hYmlfdmVyc2lvbl8wXzJfMQABGHByb3h5X29uX21lbW9yeV9hbGxvY2F0ZQACFXByb3h5X29uX3JlcXVlc3RfYm9keQADFnByb3h5X29uX3Jlc3BvbnNlX2JvZHkABApVBAIACwQAQQALDgBBAEEAQQVBAEEAEAALPAAgAUUEQEEADwtBASABQRh2OgAAQQIgAUEQdjoAAEEDIAFBCHY6AABBBCABOgAAQQFBAEEAQQBBBRAACw==
--- # link_name
{{cluster_prefix}}redis-link
--- # redis_cluster
name: {{cluster_prefix}}redis
{{redis_kind}}
load_assignment:
  cluster_name: {{cluster_prefix}}redis
  endpoints:
  - lb_endpoints:
    {{redis_endpoints}}
{{redis_auth}}
{{redis_tls}}
--- # redis_kind
# One Redis or Valkey. envoy/redis-tls.yaml adds a password and TLS.
type: {{redis_type}}
connect_timeout: 1s
--- # redis_type
STATIC
--- # redis_endpoints
{{redis_endpoint}}
--- # redis_endpoint
- endpoint:
    address:
      socket_address: { address: {{redis_host}}, port_value: {{redis_port}} }
--- # redis_host
127.0.0.1
--- # redis_port
6379
--- # redis_auth
--- # redis_tls
--- # auth
typed_extension_protocol_options:
  envoy.filters.network.redis_proxy:
    "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProtocolOptions
    {{auth_username}}
    auth_password: { {{password}} }
--- # auth_username
auth_username: { inline_string: idempotency }
--- # password
environment_variable: REDIS_PASSWORD
--- # tls
transport_socket:
  name: envoy.transport_sockets.tls
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
    {{sni}}
    common_tls_context:
      {{tls_options}}
      validation_context:
        # Debian's public CAs. For a private CA, use its file.
        trusted_ca: { filename: {{ca}} }
        match_typed_subject_alt_names:
        {{certified_names}}
--- # tls_options
tls_params: { tls_minimum_protocol_version: TLSv1_2 }
# For a client certificate (`tls-auth-clients yes`, Redis's default) add:
#   tls_certificates: [ { certificate_chain: { filename: ... }, private_key: { filename: ... } } ]
--- # certified_names
{{certified_name}}
--- # certified_name
- { san_type: {{name_type}}, matcher: { exact: {{redis_host}} } }
--- # sni
sni: {{redis_host}}
--- # ca
/etc/ssl/certs/ca-certificates.crt
--- # name_type
DNS
