# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, on a Redis that all its pods share. docs/reference/chart.md
# explains it.
#
# Fill in REGISTRY, VERSION and sha256, the address of Redis, the gateway of the VirtualService, and the hosts there and in the rule.
#
# Patch the gateway's pods with gateway-drain.yaml. Without it, a pod that is stopping refuses some requests with 503.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  name: idempotency
  namespace: istio-system
spec:
  # Istio's ingress gateway. For a gateway of the Gateway API, instead of this:
  #   targetRefs: [ { group: gateway.networking.k8s.io, kind: Gateway, name: ... } ]     in the Gateway's namespace
  workloadSelector:
    labels:
      istio: ingressgateway
  configPatches:
  # The filter's configuration.
  - applyTo: EXTENSION_CONFIG
    patch:
      operation: ADD
      value:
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
                # The Istio agent extracts the module from the image, verifies it, and gives Envoy a file.
                remote:
                  http_uri:
                    uri: oci://REGISTRY/envoy-idempotency:VERSION
                    timeout: 30s
                    # Required by the schema, but not used.
                    cluster: _
                  # The digest of the image, not of the module. The push prints it.
                  sha256: "0000000000000000000000000000000000000000000000000000000000000000"
            configuration:
              "@type": type.googleapis.com/google.protobuf.StringValue
              # docs/reference/settings.md describes every field; `idempotency validate` checks them.
              value: |
                {
                  "store": {
                    "redis": { "cluster": "idempotency-redis-link", "timeout": "250ms", "key_prefix": "idem:", "format": "compact" }
                  },
                  "defaults": {
                    "scope": [ { "header": "x-account-id" } ],
                    "labels": ["method", "path", "key"],
                    "lock_ttl": "60s",
                    "on_abandoned": "retain",
                    "record_ttl": "24h",
                    "replay_statuses": ["2xx", "3xx", 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422],
                    "release_statuses": [401, 407, 421, 425, 429, 501]
                  },
                  "rules": [
                    {
                      "name": "payments",
                      "match": { "hosts": ["payments.example.com"], "methods": ["POST", "PATCH"], "path": { "prefix": "/payments" } }
                    }
                  ]
                }
              # `hosts` must have every host of the VirtualService: requests for another one run unprotected.
              # on_abandoned: Istio kills a stopping pod after 5 s. The retry of a request that it cut off gets 424, and doesn't run again.
  # The filter, at the end of the chain: behind Istio's own jwt_authn, ext_authz and RBAC filters, so that a replay does not
  # outlive a revoked grant.
  - applyTo: HTTP_FILTER
    match:
      context: GATEWAY
      listener:
        # Every HTTP and HTTPS listener. With a portNumber, requests to the pod's other ports would run unprotected.
        filterChain:
          filter:
            name: envoy.filters.network.http_connection_manager
            subFilter:
              name: envoy.filters.http.router
    patch:
      operation: INSERT_BEFORE
      value:
        name: idempotency
        config_discovery:
          config_source:
            ads: {}
            # No timeout: the listener waits for the download. If that fails, a new pod answers every request with 500.
            initial_fetch_timeout: 0s
          # Only Wasm, so that a running pod keeps its module after a failed download.
          type_urls: [ type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm ]
  # The filter buffers the whole request body: keep this above every max_request_body_bytes.
  - applyTo: LISTENER
    match: { context: GATEWAY }
    patch:
      operation: MERGE
      value:
        per_connection_buffer_limit_bytes: 2097152
  # The same over HTTP/2, where the stream's window is the limit. Istio's EDGE profile sets 64 KiB.
  - applyTo: NETWORK_FILTER
    match:
      context: GATEWAY
      listener:
        filterChain:
          filter:
            name: envoy.filters.network.http_connection_manager
    patch:
      operation: MERGE
      value:
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          http2_protocol_options: { initial_stream_window_size: 2097152 }
  # The Redis listener, inside this Envoy. Istio's bootstrap already enables internal listeners.
  - applyTo: LISTENER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        name: idempotency_redis_proxy
        internal_listener: {}
        bypass_overload_manager: true
        filter_chains:
        - filters:
          - name: envoy.filters.network.redis_proxy
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
              stat_prefix: idempotency_redis
              settings:
                # Keep it below half of store.redis.timeout.
                op_timeout: 0.1s
                enable_redirection: true
                # Every script is longer. With a short command that is never sent, the filter ends a connection to a former primary.
                max_buffer_size_before_flush: 128
                buffer_flush_timeout: 60s
              prefix_routes:
                catch_all_route: { cluster: idempotency-redis }
  - applyTo: CLUSTER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        name: idempotency-redis-link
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
                    code: { local: { inline_bytes: "AGFzbQEAAAABGQRgBX9/f39/AX9gAABgAX8Bf2ADf39/AX8CHgEDZW52FnByb3h5X3NldF9idWZmZXJfYnl0ZXMAAAMFBAECAwMFAwEAAQdwBQZtZW1vcnkCABdwcm94eV9hYmlfdmVyc2lvbl8wXzJfMQABGHByb3h5X29uX21lbW9yeV9hbGxvY2F0ZQACFXByb3h5X29uX3JlcXVlc3RfYm9keQADFnByb3h5X29uX3Jlc3BvbnNlX2JvZHkABApVBAIACwQAQQALDgBBAEEAQQVBAEEAEAALPAAgAUUEQEEADwtBASABQRh2OgAAQQIgAUEQdjoAAEEDIAFBCHY6AABBBCABOgAAQQFBAEEAQQBBBRAACw==" } }
            - name: envoy.filters.http.upstream_codec
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
        load_assignment:
          cluster_name: idempotency-redis-link
          endpoints:
          - lb_endpoints:
            - endpoint:
                address:
                  envoy_internal_address: { server_listener_name: idempotency_redis_proxy }
  - applyTo: CLUSTER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        name: idempotency-redis
        # One Redis or Valkey without a sidecar: this cluster does not use Istio's mTLS. envoy/redis-tls.yaml shows how to add a password
        # and TLS. For a Redis in the mesh that has no password, remove this patch, and name Istio's own cluster in catch_all_route:
        #   outbound|6379||redis.idempotency.svc.cluster.local
        type: STRICT_DNS
        connect_timeout: 1s
        load_assignment:
          cluster_name: idempotency-redis
          endpoints:
          - lb_endpoints:
            - endpoint:
                address:
                  socket_address: { address: redis.idempotency.svc.cluster.local, port_value: 6379 }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: payments
  namespace: default
spec:
  hosts: [ payments.example.com ]
  gateways: [ istio-system/public ]
  http:
  - match:
    - uri: { prefix: /payments }
    route:
    - destination:
        host: payments.default.svc.cluster.local
        port: { number: 8080 }
    # The filter allows one attempt for a claimed request, unless its rule has `trust_route_retries`. These retries are safe under that
    # setting, because they only resend what never reached the service. Istio's default also resends after `grpc-status: 14`.
    retries: { attempts: 2, retryOn: "connect-failure,refused-stream" }
    timeout: 15s
