# Settings that are lost or unknown, so that their route must run inline.
- name: subsets by metadata from Lua
  execution: inline
  claims: [hosts]
  settings:
    filters:
    - name: region
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code:
          inline_string: |
            function envoy_on_request(handle)
              handle:streamInfo():dynamicMetadata():set("envoy.lb", "region", handle:headers():get("x-region") or "east")
            end
    cluster:
      lb_subset_config: { fallback_policy: ANY_ENDPOINT, subset_selectors: [{ keys: [region] }] }
      load_assignment:
        endpoints!:
        - lb_endpoints:
          - { endpoint: $ENDPOINT(a), metadata: { filter_metadata: { envoy.lb: { region: east } } } }
          - { endpoint: $ENDPOINT(b), metadata: { filter_metadata: { envoy.lb: { region: west } } } }
  requests:
  - { headers: { x-region: east }, shows: ["runs on a"] }
  - { headers: { x-region: west }, shows: ["runs on b"] }

- name: a host that Lua chooses
  execution: inline
  claims: [hosts]
  settings:
    filters:
    - name: override
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code:
          inline_string: 'function envoy_on_request(handle) handle:setUpstreamOverrideHost("$ADDRESS(b)", true) end'
    cluster:
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(a) }, { endpoint: $ENDPOINT(b) }] }] }
  requests:
  - shows: ["runs on b"]

- name: a user from the filter state
  execution: inline
  settings:
    filters:
    - name: state
      typed_config:
        "@type": $HTTP.set_filter_state.v3.Config
        on_request_headers:
        - { object_key: user, factory_key: envoy.string, format_string: { text_format_source: { inline_string: alice } } }
    route:
      request_headers_to_add:
      - { header: { key: x-user, value: "%PER_REQUEST_STATE(user)%" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
  requests:
  - { headers: { x-user: mallory }, shows: ["service: x-user: alice"], lacks: [mallory] }

- name: a user from dynamic metadata
  execution: inline
  settings:
    filters:
    - name: account
      typed_config:
        "@type": $HTTP.header_to_metadata.v3.Config
        request_rules: [{ header: x-account-id, on_header_present: { metadata_namespace: login, key: user } }]
    route:
      request_headers_to_add:
      - { header: { key: x-user, value: "%DYNAMIC_METADATA(login:user)%" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
  requests:
  - { headers: { x-user: mallory }, shows: ["service: x-user: alice"], lacks: [mallory] }

- name: a cookie that Envoy generates
  execution: inline
  claims: [hosts]
  settings:
    action: { hash_policy: [{ cookie: { name: session, ttl: 60s } }] }
    cluster: { lb_policy: RING_HASH }
  random: ["client: set-cookie: session="]
  requests:
  - shows: ["client: set-cookie: session="]

- name: preserve_case
  execution: inline
  claims: [all]
  settings:
    manager:
      http_protocol_options: &preserve_case
        header_key_format:
          stateful_formatter:
            name: preserve_case
            typed_config: { "@type": $EXT.http.header_formatters.preserve_case.v3.PreserveCaseFormatterConfig }
    cluster:
      http_protocol_options: *preserve_case
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(raw) }] }] }
  requests:
  - { headers: { SOAPAction: pay }, shows: ["service: SOAPAction: pay", "client: X-ReceiptID: 7"] }

- name: the client's connection in a header
  execution: inline
  settings:
    route:
      request_headers_to_add: [{ header: { key: x-connection, value: "%PROTOCOL% to %DOWNSTREAM_LOCAL_ADDRESS%" } }]
  requests:
  - { protocol: HTTP/2, shows: ["service: x-connection: HTTP/2 to 127.0.0.1"] }

- name: a lost route beside a kept one
  claims: [all]
  settings:
    routes:
    - match: { prefix: /payments/lost }
      route: { cluster: $NAME-other }
      request_headers_to_add: [{ header: { key: x-protocol, value: "%PROTOCOL%" } }]
  requests:
  - { path: /payments/lost, execution: inline, shows: ["service: x-protocol: HTTP/1.1"] }
  - shows: ["runs on a"]

- name: a retry that draws its cluster anew
  since_envoy: [1, 40, 0]
  execution: inline
  claims: [all]
  settings:
    action:
      cluster: null
      weighted_clusters: { clusters: [{ name: $NAME, weight: 1 }, { name: $NAME-other, weight: 1 }] }
      retry_policy: { retry_on: connect-failure, num_retries: 40, retry_back_off: { base_interval: 0.001s }, refresh_cluster_on_retry: true }
    other_cluster:
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(dead) }] }] }
  requests:
  - shows: ["client: status 201"]

- name: an aggregate cluster, whose members may have any setting
  execution: inline
  claims: [all]
  settings:
    cluster:
      load_assignment: null
      lb_policy: CLUSTER_PROVIDED
      cluster_type:
        name: envoy.clusters.aggregate
        typed_config: { "@type": $EXT.clusters.aggregate.v3.ClusterConfig, clusters: [$NAME-other] }
  requests:
  - shows: ["runs on b"]

- name: an unknown filter
  execution: inline
  settings:
    filters:
    - { name: loop, typed_config: { "@type": $HTTP.cdn_loop.v3.CdnLoopConfig, cdn_id: shop } }
  requests:
  - shows: ["service: cdn-loop: shop"]

- name: an unknown filter for which the user vouches
  vouch_for: [vouched_loop]
  settings:
    filters:
    - { name: vouched_loop, typed_config: { "@type": $HTTP.cdn_loop.v3.CdnLoopConfig, cdn_id: vouched } }
  requests:
  - shows: ["service: cdn-loop: vouched"]

- name: an unknown field of a virtual host
  execution: inline
  settings:
    host: { include_attempt_count_in_response: true }
  requests:
  - shows: ["client: x-envoy-attempt-count: 1"]
