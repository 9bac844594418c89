# The extensions of `load_balancing_policy`, one in each of a case's two clusters.
- name: round robin with slow start, and least request by zones
  claims: [all]
  settings:
    cluster:
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: round_robin
            typed_config:
              "@type": $EXT.load_balancing_policies.round_robin.v3.RoundRobin
              slow_start_config:
                slow_start_window: 60s
                aggression: { default_value: 2, runtime_key: aggression }
                min_weight_percent: { value: 20 }
    other_cluster:
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: least_request
            typed_config:
              "@type": $EXT.load_balancing_policies.least_request.v3.LeastRequest
              active_request_bias: { default_value: 2, runtime_key: bias }
              selection_method: FULL_SCAN
              locality_lb_config:
                zone_aware_lb_config:
                  routing_enabled: { value: 100 }
                  min_cluster_size: 1
                  fail_traffic_on_panic: true
                  force_local_zone: { min_size: 1 }
                  locality_basis: HEALTHY_HOSTS_WEIGHT
  requests:
  - shows: ["runs on a"]
  - { path: /payments/decoy, shows: ["runs on b"] }

- name: weights of localities, and weights by the reported load
  claims: [all]
  settings:
    cluster:
      load_assignment:
        endpoints!: [{ locality: { zone: east }, load_balancing_weight: 1, lb_endpoints: [{ endpoint: $ENDPOINT(a) }] }]
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: random
            typed_config:
              "@type": $EXT.load_balancing_policies.random.v3.Random
              locality_lb_config: { locality_weighted_lb_config: {} }
    other_cluster:
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: client_side_weighted_round_robin
            typed_config:
              "@type": $EXT.load_balancing_policies.client_side_weighted_round_robin.v3.ClientSideWeightedRoundRobin
              blackout_period: 1s
              weight_expiration_period: 600s
              weight_update_period: 600s
              error_utilization_penalty: 2
              metric_names_for_computing_utilization: [named_metrics.queue]
  requests:
  - shows: ["runs on a"]
  - { path: /payments/decoy, shows: ["runs on b"] }

- name: hashes that the balancer defines
  claims: [all]
  settings:
    cluster:
      load_assignment: &both_hosts
        endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(a) }, { endpoint: $ENDPOINT(b) }] }]
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: ring_hash
            typed_config:
              "@type": $EXT.load_balancing_policies.ring_hash.v3.RingHash
              hash_function: MURMUR_HASH_2
              minimum_ring_size: 64
              maximum_ring_size: 128
              consistent_hashing_lb_config:
                use_hostname_for_hashing: false
                # So high that no request overflows to the other host.
                hash_balance_factor: 10000
                hash_policy: [{ header: { header_name: x-shard, regex_rewrite: { pattern: { regex: "-.*" }, substitution: "" } } }]
    other_cluster:
      load_assignment: *both_hosts
      load_balancing_policy:
        policies:
        - typed_extension_config:
            name: maglev
            typed_config:
              "@type": $EXT.load_balancing_policies.maglev.v3.Maglev
              table_size: 101
              consistent_hashing_lb_config: { hash_policy: [{ connection_properties: { source_ip: true } }] }
  requests:
  - headers: { x-shard: 1-a }
  - headers: { x-shard: 2-a }
  - { path: /payments/decoy, source: 127.0.0.11 }
  - { path: /payments/decoy, source: 127.0.0.12 }
  - { path: /payments/decoy, source: 127.0.0.13 }
