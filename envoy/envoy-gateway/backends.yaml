# Envoy Gateway 1.10 or newer: the filter on a Redis that all proxy pods reach through an HTTP gateway, here Webdis.
# docs/deploy/envoy-gateway.md explains it.
#
# Fill in REGISTRY, VERSION and sha256, the Service of Webdis, and the names of the Gateway (eg), its listener (http) and the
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
  mergeType: JSONMerge
  # It needs extensionApis.enableExtensionBackends.
  backends:
  - name: records
    backendRef: { name: webdis, port: 7379 }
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
        redis:
          # The cluster that Envoy Gateway makes of the backend. The filter also writes between requests, where no route resolves an alias.
          cluster: envoyextensionpolicy/default/idempotency/backend/records/gateway/default/eg/0
          gateway: { dialect: webdis, authority: webdis }
          timeout: 250ms
          format: compact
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
