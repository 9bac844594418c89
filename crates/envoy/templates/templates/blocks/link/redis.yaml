name: {{ link.platform.cluster_prefix() }}redis
{%- match link.topology %}
{%- when Topology::Single %}
{%- if link.has_numbered_steps %}
# 1. The address of Redis. Envoy resolves the name regularly: the failover of a managed Redis changes its address.
{%- else %}
{%- match link.platform %}
{%- when Platform::Envoy | Platform::OwnEnvoy %}
# One Redis or Valkey. envoy/redis-tls.yaml adds a password and TLS.
{%- when Platform::Istio %}
# One Redis or Valkey without a sidecar: this cluster does not use Istio's mTLS. envoy/redis-tls.yaml shows how to add a password
# and TLS. For a Redis in the mesh that has no password, remove this patch, and name Istio's own cluster in catch_all_route:
#   outbound|6379||redis.idempotency.svc.cluster.local
{%- when Platform::EnvoyGateway %}
# One Redis or Valkey. envoy/redis-tls.yaml shows how to add a password and TLS.
{%- endmatch %}
{%- endif %}
type: {{ link.nodes.cluster_type() }}
{%- if link.nodes.is_localhost() %}
# The server may listen on IPv4 or on IPv6 only.
dns_lookup_family: ALL
{%- endif %}
connect_timeout: 1s
{%- when Topology::Refreshed %}
type: {{ link.nodes.cluster_type() }}
dns_lookup_family: {% if link.nodes.is_localhost() %}ALL{% else %}V4_PREFERRED{% endif %}
dns_refresh_rate: 1s
connect_timeout: 1s
{%- when Topology::Cluster { connect_timeout } %}
# Cluster: list enough nodes that one always answers, or one DNS name for all of them. Envoy asks them for the slots
# (CLUSTER SLOTS) and writes to primaries only. envoy/redis-tls.yaml adds a password and TLS.
connect_timeout: {{ connect_timeout }}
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
{%- endmatch %}
load_assignment:
  cluster_name: {{ link.platform.cluster_prefix() }}redis
  endpoints:
  - lb_endpoints:
    {{ link.nodes|indent(4) }}
{%- if let Some(login) = link.login %}
{%- if link.has_numbered_steps %}
# 2. The user and password of each connection. Without a user name, the password is the default user's. Envoy does not
#    start without the environment variable; `filename` reads a file instead.
{%- endif %}
{{ login }}
{%- endif %}
{%- if let Some(tls) = link.tls %}
{%- if link.has_numbered_steps %}
# 3. TLS. Without match_typed_subject_alt_names, Envoy accepts any certificate of the CA.
{%- endif %}
{{ tls }}
{%- endif %}
