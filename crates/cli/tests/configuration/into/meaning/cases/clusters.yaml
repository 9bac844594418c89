# Clusters.
- name: a static cluster with health checks and statistics
  claims: [hosts]
  settings:
    cluster:
      type: STATIC
      lb_policy: LEAST_REQUEST
      least_request_lb_config: { choice_count: 2, slow_start_config: { slow_start_window: 60s } }
      alt_stat_name: $NAME-stats
      track_cluster_stats: { request_response_sizes: true, per_endpoint_stats: true }
      track_timeout_budgets: true
      lrs_server: { self: {} }
      lrs_report_endpoint_metrics: [cpu_utilization]
      metadata: { filter_metadata: { team: { name: shop } } }
      cleanup_interval: 600s
      upstream_bind_config: { source_address: { address: 127.0.0.1, port_value: 0 } }
      preconnect_policy: { per_upstream_preconnect_ratio: 1.5 }
      connect_timeout: 20s
      per_connection_buffer_limit_bytes: 32768
      upstream_connection_options: { tcp_keepalive: { keepalive_time: 60 } }
      common_lb_config:
        healthy_panic_threshold: { value: 0 }
        update_merge_window: 0s
        ignore_new_hosts_until_first_hc: true
        close_connections_on_host_set_change: true
        override_host_status: { statuses: [HEALTHY] }
      ignore_health_on_host_removal: true
      close_connections_on_host_health_failure: true
      outlier_detection: { consecutive_5xx: 1000 }
      health_checks: [{ timeout: 20s, interval: 600s, unhealthy_threshold: 1, healthy_threshold: 1, tcp_health_check: {} }]
      load_assignment: { endpoints: [{ locality: { zone: down }, lb_endpoints: [{ endpoint: $ENDPOINT(dead) }] }] }
  requests:
  - shows: ["runs on a"]

- name: a random host
  claims: [hosts]
  draws_host: true
  settings:
    cluster:
      lb_policy: RANDOM
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(a) }, { endpoint: $ENDPOINT(b) }] }] }
  requests:
  - shows: ["runs on a", "runs on b"]

- name: a host that is down
  different_if_detached: ["client: x-envoy-upstream-service-time:"]
  claims: [all]
  settings:
    cluster:
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(dead) }] }] }
  requests:
  - { runs: 0, shows: ["503 UF"] }

- name: strict DNS
  claims: [hosts]
  settings:
    action: { auto_host_rewrite: true }
    cluster:
      type: STRICT_DNS
      lb_policy: ROUND_ROBIN
      round_robin_lb_config: { slow_start_config: { slow_start_window: 60s } }
      wait_for_warm_on_init: true
      dns_lookup_family: V4_ONLY
      dns_refresh_rate: 600s
      dns_failure_refresh_rate: { base_interval: 600s }
      dns_jitter: 1s
      respect_dns_ttl: true
      # No resolver is asked for an IP address.
      dns_resolvers: &resolvers [{ socket_address: { address: 127.0.0.1, port_value: $PORT(dead) } }]
      use_tcp_for_dns_lookups: true
  requests:
  - shows: ["POST /payments at 127.0.0.1"]

- name: logical DNS
  claims: [hosts, protocol]
  settings:
    cluster:
      type: LOGICAL_DNS
      dns_lookup_family: V4_ONLY
      protocol_selection: USE_CONFIGURED_PROTOCOL
      dns_resolution_config: { resolvers: *resolvers }
      typed_dns_resolver_config: &resolver
        name: envoy.network.dns_resolver.cares
        typed_config: { "@type": $EXT.network.dns_resolver.cares.v3.CaresDnsResolverConfig, resolvers: *resolvers }
  requests:
  - shows: ["runs on a"]

- name: DNS as an extension, and a socket for each host
  claims: [all]
  settings:
    cluster:
      cluster_type:
        name: envoy.cluster.dns
        typed_config:
          "@type": $EXT.clusters.dns.v3.DnsCluster
          dns_lookup_family: V4_ONLY
          typed_dns_resolver_config: *resolver
      load_assignment:
        endpoints!:
        - lb_endpoints: [{ endpoint: $ENDPOINT(tls), metadata: { filter_metadata: { envoy.transport_socket_match: { tls: true } } } }]
      transport_socket_matches:
      - name: tls
        match: { tls: true }
        transport_socket: { name: tls, typed_config: { "@type": $EXT.transport_sockets.tls.v3.UpstreamTlsContext } }
      - name: plain
        transport_socket: { name: plain, typed_config: { "@type": $EXT.transport_sockets.raw_buffer.v3.RawBuffer } }
      upstream_http_protocol_options: { auto_sni: true }
      max_requests_per_connection: 1
  requests:
  - shows: ["client: status 201"]

- name: a cluster's own choice of statistics, and a limit for full buffers
  since_envoy: [1, 40, 0]
  claims: [all]
  settings:
    cluster:
      stats_matcher: { exclusion_list: { patterns: [{ suffix: upstream_rq_time }] } }
      per_connection_buffer_high_watermark_timeout: 600s
  requests:
  - shows: ["client: status 201"]

- name: endpoints from EDS
  claims: [hosts]
  settings:
    cluster:
      type: EDS
      load_assignment: null
      eds_cluster_config: { eds_config: { path_config_source: { path: $FOLDER/$NAME.json } } }
    discovered:
    - "@type": type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment
      cluster_name: $NAME
      endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(b) }] }]
  requests:
  - shows: ["runs on b"]

- name: TLS to the service
  claims: [hosts, protocol]
  settings:
    cluster:
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(tls) }] }] }
      transport_socket:
        name: tls
        typed_config:
          "@type": $EXT.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context: { validation_context: { trusted_ca: { filename: $CERTIFICATE } } }
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": $EXT.upstreams.http.v3.HttpProtocolOptions
          upstream_http_protocol_options: { auto_sni: true }
          auto_config: { http_protocol_options: {}, http2_protocol_options: {} }
  requests:
  - shows: ["client: status 201"]

- name: an idle timeout in the cluster's own field
  claims: [protocol]
  settings:
    cluster: { common_http_protocol_options: { idle_timeout: 600s } }
  requests:
  - shows: ["client: status 201"]

- name: HTTP/2 to the service, and filters of the cluster
  # These filters lack the retry guard, so payments lose their retries.
  claims: [protocol, retries]
  settings:
    cluster:
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": $EXT.upstreams.http.v3.HttpProtocolOptions
          common_http_protocol_options: { idle_timeout: 600s }
          explicit_http_config: { http2_protocol_options: {} }
          outlier_detection: { error_matcher: { http_response_headers_match: { headers: [{ name: x-broken, present_match: true }] } } }
          http_filters:
          - name: last_change
            typed_config:
              "@type": $HTTP.header_mutation.v3.HeaderMutation
              mutations: { request_mutations: [{ append: { header: { key: x-upstream, value: cluster } } }] }
          - { name: codec, typed_config: { "@type": $HTTP.upstream_codec.v3.UpstreamCodec } }
  requests:
  - shows: ["service: x-upstream: cluster"]

- name: trailers of a response
  claims: [all]
  settings:
    manager: { http_protocol_options: { enable_trailers: true } }
    cluster: { http2_protocol_options: {} }
  requests:
  - { protocol: HTTP/2, headers: { x-reply: trailers }, shows: ["client: trailer x-sum: 7"] }
