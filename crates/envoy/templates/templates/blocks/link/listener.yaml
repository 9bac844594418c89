name: {{ link.platform.listener_prefix() }}redis_proxy
{%- if let Platform::EnvoyGateway = link.platform %}
# A stopping pod waits for all connections, except those of listeners with `worker` in this name. These stay open.
stat_prefix: idempotency_worker_link
{%- endif %}
internal_listener: {}
bypass_overload_manager: true
filter_chains:
- filters:
  - name: envoy.filters.network.redis_proxy
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
      stat_prefix: {{ link.platform.listener_prefix() }}redis
      settings:
        {%- if let Topology::Cluster { .. } = link.topology %}
        # A quarter of store.redis.timeout: an operation can wait on its stream for one to a shard that hangs.
        op_timeout: {{ link.op_timeout }}
        # Cluster: Envoy follows MOVED and ASK. Nodes that announce host names (cluster-preferred-endpoint-type hostname)
        # redirect to them, and Envoy needs a DNS cache to follow.
        enable_redirection: true
        dns_cache_config:
          name: redis
          dns_lookup_family: V4_PREFERRED
        {%- else %}
        # Keep it below half of store.redis.timeout.
        op_timeout: {{ link.op_timeout }}
        enable_redirection: true
        # Every script is longer. With a short command that is never sent, the filter ends a connection to a former primary.
        max_buffer_size_before_flush: 128
        buffer_flush_timeout: 60s
        {%- endif %}
      prefix_routes:
        catch_all_route: { cluster: {{ link.platform.cluster_prefix() }}redis }
