# Envoy Gateway (Envoy 1.36 or newer): the filter on a Redis that all proxy pods share. docs/deploy/envoy-gateway.md explains it.
#
# Fill in REGISTRY, VERSION and sha256, the address of Redis, and the names of the Gateway (eg), its listener (http) and the
# HTTPRoute (payments), all in the namespace default here.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyProxy
metadata:
  name: idempotency
  namespace: default
spec:
  # By default, Wasm filters come before RBAC, so a replay would outlive a revoked grant, and before the compressor, so a stored
  # response would keep one client's encoding. The entries apply in their order. They move every Wasm filter of the
  # Gateway: one that sets a header for RBAC then comes too late.
  filterOrder:
  - { name: envoy.filters.http.wasm, after: envoy.filters.http.rbac }
  # Keeps the injector behind the filter, where its credential can't give all callers one scope.
  - { name: envoy.filters.http.credential_injector, after: envoy.filters.http.compressor }
  - { name: envoy.filters.http.wasm, after: envoy.filters.http.compressor }
  # The Redis listener is an internal one. Without the runtime key, a pod that is stopping closes its connections and refuses
  # some requests with 503.
  bootstrap:
    type: Merge
    value: |
      bootstrap_extensions:
      - name: envoy.bootstrap.internal_listener
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
      layered_runtime:
        layers:
        - name: idempotency
          static_layer: { redis.drain_close_enabled: 0 }
  provider:
    type: Kubernetes
    kubernetes:
      envoyDeployment:
        # All pods share the records.
        replicas: 2
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyExtensionPolicy
metadata:
  name: idempotency
  namespace: default
spec:
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments }
  # Without this, the extensions of the Gateway's own EnvoyExtensionPolicy are off on this route.
  # Before Envoy Gateway 1.9, remove the field, and copy those extensions into this policy.
  mergeType: JSONMerge
  # This list replaces that of the Gateway's policy. Copy its entries, a WAF for example, in front of this one, and raise the index
  # in `wasm/0` of the patches.
  wasm:
  - name: idempotency
    rootID: idempotency
    # Never true: requests would run unprotected.
    failOpen: false
    code:
      type: Image
      image:
        url: REGISTRY/envoy-idempotency:VERSION
        # The digest of the image, not of the module. The push prints it.
        sha256: "0000000000000000000000000000000000000000000000000000000000000000"
    # docs/reference/settings.md describes every field.
    config:
      store:
        redis: { cluster: idempotency-redis-link, timeout: 250ms, key_prefix: "idem:", format: compact }
      defaults:
        scope: [ { header: x-account-id } ]
        # Stored until a request has completed, so that you can tell which one has failed.
        labels: [ method, path, key ]
        lock_ttl: 60s
        # The retry of a request that a stopping pod cut off gets 424, and doesn't run again.
        on_abandoned: retain
        record_ttl: 24h
        replay_statuses: [ 2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422 ]
        # Without 408 and 503, which a proxy behind the filter may send for a request that ran. The service's own then block the key, too.
        release_statuses: [ 401, 407, 421, 425, 429, 501 ]
      rules:
      - name: payments
        match: { methods: [ POST, PATCH ], path: { prefix: /payments } }
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyPatchPolicy
metadata:
  name: idempotency
  namespace: default
spec:
  targetRef: { group: gateway.networking.k8s.io, kind: Gateway, name: eg }
  type: JSONPatch
  jsonPatches:
  # Two settings that an EnvoyExtensionPolicy lacks. Without the first, covered requests are refused, because Envoy forwards the
  # head before the filter has read the body. Without the second, a worker answers 503 after a crash of its VM. `name` is
  # Envoy's name of the listener; the filter's name contains the namespace and name of the policy.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: default/eg/http
    operation:
      op: add
      jsonPath: "$..http_filters[?(@.name=='envoy.filters.http.wasm/envoyextensionpolicy/default/idempotency/wasm/0')].typed_config.config"
      path: /allow_on_headers_stop_iteration
      value: true
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: default/eg/http
    operation:
      op: add
      jsonPath: "$..http_filters[?(@.name=='envoy.filters.http.wasm/envoyextensionpolicy/default/idempotency/wasm/0')].typed_config.config"
      path: /failure_policy
      value: FAIL_RELOAD
  # The filter buffers the whole request body: keep this above every max_request_body_bytes.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: default/eg/http
    operation:
      op: add
      path: /per_connection_buffer_limit_bytes
      value: 2097152
  # The same over HTTP/2, where the stream's window is the limit. Envoy Gateway sets 64 KiB.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: default/eg/http
    operation:
      op: add
      jsonPath: "$..http2_protocol_options"
      path: /initial_stream_window_size
      value: 2097152
  # The Redis listener, inside this Envoy.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: idempotency_redis_proxy
    operation:
      op: add
      path: ""
      value:
        name: idempotency_redis_proxy
        # A stopping pod waits for all connections, except those of listeners with `worker` in this name. These stay open.
        stat_prefix: idempotency_worker_link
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
  - type: type.googleapis.com/envoy.config.cluster.v3.Cluster
    name: idempotency-redis-link
    operation:
      op: add
      path: ""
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
  - type: type.googleapis.com/envoy.config.cluster.v3.Cluster
    name: idempotency-redis
    operation:
      op: add
      path: ""
      value:
        name: idempotency-redis
        # One Redis or Valkey. envoy/redis-tls.yaml shows how to add a password and TLS.
        type: STRICT_DNS
        connect_timeout: 1s
        load_assignment:
          cluster_name: idempotency-redis
          endpoints:
          - lb_endpoints:
            - endpoint:
                address:
                  socket_address: { address: redis.idempotency.svc.cluster.local, port_value: 6379 }
