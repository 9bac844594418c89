--- # about
# Istio 1.28 or newer (Envoy 1.36): the filter at the ingress gateway, on a Redis that all its pods share. docs/howto/istio.md
# explains it.
#
# Fill in REGISTRY, VERSION and sha256, the address of Redis, the gateway of the VirtualService, and the hosts there and in the rule.
#
# Patch the gateway's pods with gateway-drain.yaml. Without it, a pod that is stopping refuses some requests with 503.
--- # listener_prefix
idempotency_
--- # cluster_prefix
idempotency-
--- # redis_kind
# One Redis or Valkey without a sidecar: this cluster does not use Istio's mTLS. envoy/redis-tls.yaml shows how to add a password
# and TLS. For a Redis in the mesh that has no password, remove this patch, and name Istio's own cluster in catch_all_route:
#   outbound|6379||redis.idempotency.svc.cluster.local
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
