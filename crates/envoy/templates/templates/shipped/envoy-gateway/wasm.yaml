{{ about }}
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
  {%- if let MeshStore::Link(_) = plugin.store %}
  # The Redis listener is an internal one. Without the runtime key, a pod that is stopping closes its connections and refuses
  # some requests with 503.
  bootstrap:
    type: Merge
    value: |
      {% filter indent(6) %}{% include "blocks/internal-listeners.yaml" %}{% endfilter %}
      layered_runtime:
        layers:
        - name: idempotency
          static_layer: { redis.drain_close_enabled: 0 }
  {%- endif %}
  provider:
    type: Kubernetes
    kubernetes:
      envoyDeployment:
        {%- if let MeshStore::Embedded = plugin.store %}
        # Each pod has its own store.
        replicas: 1
        {%- else %}
        # All pods share the records.
        replicas: 2
        {%- endif %}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyExtensionPolicy
metadata:
  name: idempotency
  namespace: default
spec:
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: HTTPRoute, name: payments }
  {% filter indent(2) %}{% include "shipped/envoy-gateway/merge.yaml" %}{% endfilter %}
  {%- if let MeshStore::Webdis = plugin.store %}
  # It needs extensionApis.enableExtensionBackends.
  backends:
  - name: records
    backendRef: { name: webdis, port: 7379 }
  {%- endif %}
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
      {{ plugin|indent(6) }}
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
  {%- if let MeshStore::Link(link) = plugin.store %}
  # The Redis listener, inside this Envoy.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: idempotency_redis_proxy
    operation:
      op: add
      path: ""
      value:
        {{ link.listener()|indent(8) }}
  - type: type.googleapis.com/envoy.config.cluster.v3.Cluster
    name: idempotency-redis-link
    operation:
      op: add
      path: ""
      value:
        {{ link.cluster()|indent(8) }}
  - type: type.googleapis.com/envoy.config.cluster.v3.Cluster
    name: idempotency-redis
    operation:
      op: add
      path: ""
      value:
        {{ link.redis_cluster()|indent(8) }}
  {%- endif %}
