# Route tables, virtual hosts, routes and their actions.
- name: header changes at each level
  settings:
    table:
      name: shop
      validate_clusters: true
      most_specific_header_mutations_wins: true
      metadata: { filter_metadata: { shop: { level: table } } }
      request_headers_to_add: [{ header: { key: x-order, value: table } }]
      request_headers_to_remove: [x-table]
      response_headers_to_add: [{ header: { key: x-order, value: table } }]
      response_headers_to_remove: [x-table]
    host:
      metadata: { filter_metadata: { shop: { level: host } } }
      include_request_attempt_count: true
      virtual_clusters: [{ name: all, headers: [{ name: ":method", string_match: { exact: POST } }] }]
      request_headers_to_add: [{ header: { key: x-order, value: host } }]
      request_headers_to_remove: [x-virtual-host]
      response_headers_to_add: [{ header: { key: x-order, value: host } }]
      response_headers_to_remove: [x-private]
    route:
      stat_prefix: payments
      request_headers_to_add: [{ header: { key: x-order, value: route } }]
      request_headers_to_remove: [x-route]
      response_headers_to_add: [{ header: { key: x-order, value: route } }]
      response_headers_to_remove: [content-type]
  requests:
  - headers: { x-table: "1", x-virtual-host: "1", x-route: "1" }
    shows: ["service: x-order#3: route", "client: x-order#3: route", "service: x-envoy-attempt-count: 1"]
    lacks: [x-table, x-virtual-host, x-route, x-private, "client: content-type"]

- name: format commands in headers
  claims: [all]
  settings:
    route:
      metadata: { filter_metadata: { shop: { team: checkout } } }
      request_headers_to_add:
      - header: { key: x-request, value: "%REQ(x-account-id)% %PATH% %ROUTE_NAME% %METADATA(ROUTE:shop:team)%" }
      - header: { key: x-proxy, value: "%HOSTNAME% %ENVIRONMENT(HOME)% %START_TIME(%C)% %UPSTREAM_CLUSTER%" }
      response_headers_to_add:
      - header: { key: x-response, value: "%RESP(x-host)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %RESPONSE_FLAGS%" }
      - header: { key: x-upstream, value: "%UPSTREAM_HOST% %UPSTREAM_REMOTE_ADDRESS% %UPSTREAM_REQUEST_ATTEMPT_COUNT%" }
  requests:
  - { path: "/payments?a=1", shows: ["x-request: alice /payments?a=1 payments checkout", "x-response: a 201 via_upstream -"] }

- name: two routes with one name
  settings:
    routes:
    - name: payments
      match: { prefix: /payments, query_parameters: [{ name: region, string_match: { exact: west } }] }
      route: { cluster: $NAME-other }
  requests:
  - { path: "/payments?region=west", shows: ["runs on b", "route=payments"] }
  - { path: "/payments?region=east", shows: ["runs on a", "route=payments"] }

- name: routes that Envoy answers
  settings:
    table: { max_direct_response_body_size_bytes: 100 }
    routes:
    - { match: { prefix: /payments/old }, redirect: { path_redirect: /payments, response_code: PERMANENT_REDIRECT } }
    - { match: { prefix: /payments/closed }, direct_response: { status: 410, body: { inline_string: closed } } }
  requests:
  - { path: /payments/old, runs: 0, shows: ["client: status 308"] }
  - { path: /payments/closed, runs: 0, shows: ["client: body closed"] }
  - shows: ["client: status 201"]

- name: rewrites
  settings:
    routes:
    - match: { prefix: /PAYMENTS/prefix, case_sensitive: false }
      route: { cluster: $NAME-other, prefix_rewrite: /v2, host_rewrite_literal: inner.test, append_x_forwarded_host: true }
    - match: { path_separated_prefix: /payments/regex }
      route:
        cluster: $NAME-other
        regex_rewrite: { pattern: { regex: "^/payments/regex/(.*)$" }, substitution: '/\1/pay' }
        host_rewrite_header: x-target
    - match: { safe_regex: { regex: "/payments/host/.*" } }
      route: { cluster: $NAME-other, host_rewrite_path_regex: { pattern: { regex: "^/payments/host/(.*)$" }, substitution: '\1' } }
    - match:
        path_match_policy:
          name: template
          typed_config: { "@type": $EXT.path.match.uri_template.v3.UriTemplateMatchConfig, path_template: "/payments/template/{id}" }
      route:
        cluster: $NAME-other
        path_rewrite_policy:
          name: template
          typed_config: { "@type": $EXT.path.rewrite.uri_template.v3.UriTemplateRewriteConfig, path_template_rewrite: "/{id}/new" }
  requests:
  - { path: "/payments/prefix/7?a=1", shows: ["POST /v2/7?a=1 at inner.test", "x-forwarded-host: shop.test"] }
  - { path: /payments/regex/7, headers: { x-target: target.test }, shows: ["POST /7/pay at target.test"] }
  - { path: /payments/host/path.test, shows: ["at path.test"] }
  - { path: /payments/template/7, shows: ["POST /7/new"] }

- name: timeouts and buffers of a route
  different_if_detached: ["service: x-envoy-expected-rq-timeout-ms:"]
  claims: [buffers]
  settings:
    route: { per_request_buffer_limit_bytes: 4000000 }
    action: { priority: HIGH, timeout: 20s, idle_timeout: 600s, max_stream_duration: { max_stream_duration: 600s } }
  requests:
  - shows: ["client: status 201"]

- name: request_body_buffer_limit
  claims: [buffers]
  settings:
    host: { request_body_buffer_limit: 4000000 }
    route: { request_body_buffer_limit: 4000000 }
  requests:
  - shows: ["client: status 201"]

- name: retries after a failed connection
  claims: [hosts, retries]
  settings:
    action:
      retry_policy:
        retry_on: connect-failure
        retry_priority: &next_priority
          name: previous_priorities
          typed_config: { "@type": $EXT.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig, update_frequency: 1 }
    cluster: &dead_first
      load_assignment:
        endpoints!:
        - { priority: 0, lb_endpoints: [{ endpoint: $ENDPOINT(dead) }] }
        - { priority: 1, lb_endpoints: [{ endpoint: $ENDPOINT(a) }] }
      circuit_breakers: { thresholds: [{ max_retries: 100 }, { priority: HIGH, max_retries: 100 }] }
  requests:
  - shows: ["client: status 201"]

- name: retries of a virtual host
  claims: [all]
  settings:
    host: { retry_policy: { retry_on: 5xx, retry_priority: *next_priority } }
    cluster: *dead_first
  requests:
  - shows: ["client: status 201"]

- name: retries on another host
  claims: [all]
  settings:
    action:
      retry_policy:
        retry_on: connect-failure,retriable-status-codes,retriable-headers
        num_retries: 1
        retry_back_off: { base_interval: 0.001s }
        rate_limited_retry_back_off: { reset_headers: [{ name: retry-after }] }
        retriable_status_codes: [409]
        retriable_headers: [{ name: x-again, present_match: true }]
        retriable_request_headers: [{ name: x-probe, present_match: true }]
        host_selection_retry_max_attempts: 100
        retry_host_predicate:
        - { name: previous, typed_config: { "@type": $EXT.retry.host.previous_hosts.v3.PreviousHostsPredicate } }
        - { name: canary, typed_config: { "@type": $EXT.retry.host.omit_canary_hosts.v3.OmitCanaryHostsPredicate } }
        - name: old
          typed_config:
            "@type": $EXT.retry.host.omit_host_metadata.v3.OmitHostMetadataConfig
            metadata_match: { filter_metadata: { envoy.lb: { old: true } } }
    cluster:
      load_assignment:
        endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(dead), load_balancing_weight: 9 }, { endpoint: $ENDPOINT(a) }] }]
  requests:
  - shows: ["client: status 201"]

- name: hedging and mirrors
  claims: [retries, attempts]
  settings:
    table: { request_mirror_policies: [{ cluster: mirror }] }
    host: { request_mirror_policies: [{ cluster: mirror }], hedge_policy: { hedge_on_per_try_timeout: true } }
    action:
      request_mirror_policies: [{ cluster: mirror }]
      hedge_policy: { hedge_on_per_try_timeout: true }
      retry_policy: { retry_on: connect-failure, num_retries: 0, per_try_timeout: 14s, per_try_idle_timeout: 14s }
  requests:
  - shows: ["client: status 201"]

- name: a weighted canary
  claims: [hosts]
  draws_host: true
  settings:
    filters:
    - { name: canary, typed_config: { "@type": $HTTP.header_mutation.v3.HeaderMutation } }
    action:
      cluster: null
      weighted_clusters:
        runtime_key_prefix: canary
        total_weight: 2
        clusters:
        - name: $NAME
          weight: 1
          request_headers_to_add: [{ header: { key: x-track, value: stable } }]
          response_headers_to_add: [{ header: { key: x-track, value: stable } }]
        - name: $NAME-other
          weight: 1
          host_rewrite_literal: canary.test
          request_headers_to_add: [{ header: { key: x-track, value: canary } }]
          request_headers_to_remove: [x-stable-only]
          response_headers_to_add: [{ header: { key: x-track, value: canary } }]
          response_headers_to_remove: [x-private]
          typed_per_filter_config:
            canary:
              "@type": $HTTP.header_mutation.v3.HeaderMutationPerRoute
              mutations: { request_mutations: [{ append: { header: { key: x-canary-filter, value: "1" } } }] }
  requests:
  - headers: { x-stable-only: "1" }
    shows: ["service: x-track: stable", "client: x-track: canary", "at canary.test", "service: x-canary-filter: 1"]

- name: weighted clusters by a header
  claims: [all]
  settings:
    action:
      cluster: null
      weighted_clusters: { header_name: x-draw, clusters: [{ name: $NAME, weight: 1 }, { name: $NAME-other, weight: 1 }] }
  requests:
  - { headers: { x-draw: "0" }, shows: ["runs on a"] }
  - { headers: { x-draw: "1" }, shows: ["runs on b"] }

- name: hashing by a header, a parameter and a cookie
  claims: [hosts]
  settings:
    action:
      hash_policy:
      - { header: { header_name: x-shard }, terminal: true }
      - { query_parameter: { name: shard }, terminal: true }
      - { cookie: { name: shard, path: / }, terminal: true }
      - header: { header_name: x-account-id }
    cluster:
      lb_policy: RING_HASH
      ring_hash_lb_config: { minimum_ring_size: 64 }
      load_assignment: &both_hosts
        endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(a) }, { endpoint: $ENDPOINT(b) }] }]
  requests:
  - headers: { x-shard: "1" }
  - headers: { x-shard: "2" }
  - path: /payments?shard=3
  - path: /payments?shard=4
  - headers: { cookie: shard=5 }
  - headers: { cookie: shard=6 }

- name: hashing by the client's address
  claims: [hosts]
  settings:
    action: { hash_policy: [{ connection_properties: { source_ip: true } }] }
    cluster: { lb_policy: MAGLEV, maglev_lb_config: { table_size: 101 }, load_assignment: *both_hosts }
  requests: [{ source: 127.0.0.11 }, { source: 127.0.0.12 }, { source: 127.0.0.13 }, { source: 127.0.0.14 }, { source: 127.0.0.15 }]
