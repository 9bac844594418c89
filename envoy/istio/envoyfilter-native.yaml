# Istio 1.31 or newer (Envoy 1.39): the filter as a native module at the ingress gateway, on a Redis that all its pods share.
# docs/reference/native.md compares the native module with the Wasm module, and says how the file gets into the gateway's pods.
#
# Fill in the address of Redis, the gateway of the VirtualService, and the hosts there and in the rule. gateway-drain.yaml
# lets running requests finish when a pod stops.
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
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter
          dynamic_module_config:
            # A file in the gateway's pod. Never `remote`: if the download fails, Envoy leaves the filter out, and requests run unprotected.
            module: { local: { filename: /etc/envoy-modules/libidempotency.so } }
          # The name of the table, unless the store has a namespace.
          filter_name: idempotency
          filter_config:
            "@type": type.googleapis.com/google.protobuf.StringValue
            # The same configuration as that of the Wasm module.
            value: |
              {
                "store": {
                  "redis": { "url": "rediss://idempotency@redis.idempotency.svc.cluster.local:6379", "password_env": "REDIS_PASSWORD", "key_prefix": "idem:", "format": "compact" }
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
