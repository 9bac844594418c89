name: {{ link.name }}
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
    # puts them before the replies. Its source is crates/envoy/templates/parts/framing.wat.
    - name: framing
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
        config:
          vm_config:
            runtime: envoy.wasm.runtime.v8
            code: { local: { inline_bytes: "{{ FRAMING.trim_end() }}" } }
    - name: envoy.filters.http.upstream_codec
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
load_assignment:
  cluster_name: {{ link.name }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          envoy_internal_address: { server_listener_name: {{ link.platform.listener_prefix() }}redis_proxy }
