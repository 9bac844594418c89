# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, on its embedded store. docs/reference/chart.md explains it.
#
# For one gateway pod: each pod has its own store, and a retry that reaches another pod runs again, also after a rollout. Use
# envoyfilter-redis.yaml for several pods.
#
# Fill in REGISTRY, VERSION and sha256, the gateway of the VirtualService, and the hosts there and in the rule.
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
                    "shared_data": { "max_records": 131072, "max_bytes": 134217728, "when_full": "reject" }
                  },
                  "defaults": {
                    "scope": [ { "header": "x-account-id" } ],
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
