--- # about
# A static Envoy (1.36 or newer) with the filter on a Redis Cluster that every Envoy shares, in front of one service.
#
#   make build && envoy -c envoy/redis-cluster.yaml      (from the project's root: the module's path is relative)
#
# The filter reaches Redis through Envoy's own Redis client:
#
#   filter --one open stream a worker--> cluster redis-link -> listener redis_proxy (internal)
#     -> cluster redis: the shards, which Envoy finds from any of the nodes listed; AUTH and TLS are configured there
#
# The differences from redis.yaml are marked "Cluster:". A record is one key, so every operation concerns one shard. Use a
# separate cluster with these settings:
#   maxmemory-policy noeviction          a volatile-* policy would evict claims of running requests
#   cluster-require-full-coverage no     otherwise one lost shard stops all others
#   min-replicas-to-write 1              a primary without its replica takes no claims, which a failover would lose
--- # store
"redis": { "cluster": "redis-link", "timeout": "400ms", "streams": 16, "key_prefix": "idem:", "format": "compact" }
--- # redis_settings
# A quarter of store.redis.timeout: an operation can wait on its stream for one to a shard that hangs.
op_timeout: {{op_timeout}}
# Cluster: Envoy follows MOVED and ASK. Nodes that announce host names (cluster-preferred-endpoint-type hostname)
# redirect to them, and Envoy needs a DNS cache to follow.
enable_redirection: true
dns_cache_config:
  name: redis
  dns_lookup_family: V4_PREFERRED
--- # redis_kind
# Cluster: list enough nodes that one always answers, or one DNS name for all of them. Envoy asks them for the slots
# (CLUSTER SLOTS) and writes to primaries only. envoy/redis-tls.yaml adds a password and TLS.
connect_timeout: {{node_connect_timeout}}
# Cluster: without this, Envoy opens no listener at all while no node answers. Covered requests get 503 until one does.
wait_for_warm_on_init: false
lb_policy: CLUSTER_PROVIDED
dns_lookup_family: V4_PREFERRED
cluster_type:
  name: envoy.clusters.redis
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.clusters.redis.v3.RedisClusterConfig
    cluster_refresh_rate: 5s
    cluster_refresh_timeout: 1s
    # Asks for the slots again after one redirect or failure, but no more often than this. Without it, every redirected
    # operation needs a second round trip, and Envoy notices a failover only at the next refresh.
    redirect_refresh_interval: 0.5s
    redirect_refresh_threshold: 1
    failure_refresh_threshold: 1
    host_degraded_refresh_threshold: 1
--- # node_connect_timeout
0.1s
--- # redis_endpoints
- endpoint:
    address:
      socket_address: { address: 127.0.0.1, port_value: 7001 }
- endpoint:
    address:
      socket_address: { address: 127.0.0.1, port_value: 7002 }
- endpoint:
    address:
      socket_address: { address: 127.0.0.1, port_value: 7003 }
