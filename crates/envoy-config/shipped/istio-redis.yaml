--- # about
# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, on a Redis that all its pods share. docs/howto/istio.md
# explains it.
#
# Fill in REGISTRY, VERSION and sha256, the address of Redis, and the gateway and hosts of the VirtualService.
--- # listener_prefix
idempotency_
--- # cluster_prefix
idempotency-
--- # redis_kind
# One Redis or Valkey outside the mesh, or in a namespace without sidecars: this connection does not use Istio's mTLS.
# envoy/redis-tls.yaml shows how to add a password and TLS.
type: STRICT_DNS
connect_timeout: 1s
--- # redis_host
redis.idempotency.svc.cluster.local
--- # link_patches
# The link to Redis, inside this Envoy. Istio's bootstrap already enables internal listeners.
- applyTo: LISTENER
  match: { context: GATEWAY }
  patch:
    operation: ADD
    value:
      {{proxy_listener}}
- applyTo: CLUSTER
  match: { context: GATEWAY }
  patch:
    operation: ADD
    value:
      {{link_cluster}}
- applyTo: CLUSTER
  match: { context: GATEWAY }
  patch:
    operation: ADD
    value:
      {{redis_cluster}}
