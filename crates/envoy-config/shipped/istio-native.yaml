--- # about
# Istio 1.31 or newer (Envoy 1.39): the filter as a native module at the ingress gateway, on a Redis that all its pods share.
# docs/native.md compares the native module with the Wasm module, and says how the file gets into the gateway's pods.
#
# Fill in the address of Redis, the gateway of the VirtualService, and the hosts there and in the rule. gateway-drain.yaml
# lets running requests finish when a pod stops.
--- # filter_patches
# The filter, at the end of the chain: behind Istio's own jwt_authn, ext_authz and RBAC filters, so that a replay does not
# outlive a revoked grant.
- applyTo: HTTP_FILTER
  match:
    {{place}}
  patch:
    operation: INSERT_BEFORE
    value:
      {{filter}}
--- # module_source
# A file in the gateway's pod. Never `remote`: if the download fails, Envoy leaves the filter out, and requests run unprotected.
module: { local: { filename: /etc/envoy-modules/libidempotency.so } }
--- # store
"redis": { "url": "rediss://idempotency@{{redis_host}}:6379", "password_env": "REDIS_PASSWORD", "key_prefix": "idem:", "format": "compact" }
--- # redis_host
redis.idempotency.svc.cluster.local
--- # link_patches
