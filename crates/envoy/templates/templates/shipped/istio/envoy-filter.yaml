{{ about }}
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
  {%- if let Filter::Wasm(_) = filter %}
  # The filter's configuration.
  - applyTo: EXTENSION_CONFIG
    patch:
      operation: ADD
      value:
        {{ filter|indent(8) }}
  {%- endif %}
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
        {%- if let Filter::Wasm(_) = filter %}
        name: idempotency
        config_discovery:
          config_source:
            ads: {}
            # No timeout: the listener waits for the download. If that fails, a new pod answers every request with 500.
            initial_fetch_timeout: 0s
          # Only Wasm, so that a running pod keeps its module after a failed download.
          type_urls: [ type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm ]
        {%- else %}
        {{ filter|indent(8) }}
        {%- endif %}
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
  {%- if let Some(link) = link %}
  # The Redis listener, inside this Envoy. Istio's bootstrap already enables internal listeners.
  - applyTo: LISTENER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        {{ link.listener()|indent(8) }}
  - applyTo: CLUSTER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        {{ link.cluster()|indent(8) }}
  - applyTo: CLUSTER
    match: { context: GATEWAY }
    patch:
      operation: ADD
      value:
        {{ link.redis_cluster()|indent(8) }}
  {%- endif %}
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
