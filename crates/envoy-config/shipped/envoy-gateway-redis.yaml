--- # about
# Envoy Gateway (Envoy 1.36 or newer): the filter on a Redis that all proxy pods share. docs/howto/envoy-gateway.md explains it.
#
# Fill in REGISTRY, VERSION and sha256, the address of Redis, and the names of the Gateway (eg), its listener (http) and the
# HTTPRoute (payments), all in the namespace default here.
--- # internal_listeners
# The link to Redis needs internal listeners. Without the runtime key, a pod that is stopping closes the link and refuses some
# requests with 503.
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
--- # listener_stats
# A stopping pod waits for all connections, except those of listeners with `worker` in this name. The link's stay open.
stat_prefix: idempotency_worker_link
--- # deployment
# All pods share the records.
replicas: 2
--- # store
redis: { cluster: idempotency-redis-link, timeout: 250ms, key_prefix: "idem:", format: compact }
--- # listener_prefix
idempotency_
--- # cluster_prefix
idempotency-
--- # redis_kind
# One Redis or Valkey. envoy/redis-tls.yaml shows how to add a password and TLS.
type: STRICT_DNS
connect_timeout: 1s
--- # redis_host
redis.idempotency.svc.cluster.local
--- # link_patches
# The link to Redis, inside this Envoy.
- type: type.googleapis.com/envoy.config.listener.v3.Listener
  name: idempotency_redis_proxy
  operation:
    op: add
    path: ""
    value:
      {{proxy_listener}}
- type: type.googleapis.com/envoy.config.cluster.v3.Cluster
  name: idempotency-redis-link
  operation:
    op: add
    path: ""
    value:
      {{link_cluster}}
- type: type.googleapis.com/envoy.config.cluster.v3.Cluster
  name: idempotency-redis
  operation:
    op: add
    path: ""
    value:
      {{redis_cluster}}
