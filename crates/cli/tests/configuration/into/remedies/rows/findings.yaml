# The findings that `--into` passes on from `validate`. row.rs has the format.
- says: "[path-normalization]"
  remedy: "beside http_filters:       normalize_path: true       merge_slashes: true       path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT"
  given: { paths: "", routes: "- { match: { prefix: /search }, route: { cluster: shop, timeout: 1s } }" }
  then: { manager: "normalize_path: true\nmerge_slashes: true\npath_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT" }
- says: "[path-normalization]"
  remedy: "leave out that line, and add the comment `# validate --allow path-normalization`"
  given: { paths: "", routes: "- { match: { prefix: /search }, route: { cluster: shop, timeout: 1s } }" }
  then: { manager: "# validate --allow path-normalization\nnormalize_path: true\nmerge_slashes: true" }

# idle_connections.rs follows the lines for each kind of cluster on a real Envoy.
- says: "[idle-connections]"
  remedy: set this in the cluster, with a time
  given: { protocol: "" }
  then: { protocol: &idle 'typed_extension_protocol_options: { envoy.extensions.upstreams.http.v3.HttpProtocolOptions: { "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions, explicit_http_config: { http_protocol_options: {} }, common_http_protocol_options: { idle_timeout: 1s } } }' }
- says: "[idle-connections]"
  remedy: "common_http_protocol_options: { idle_timeout: 1s }"
  given: { protocol: "http_protocol_options: { enable_trailers: true }" }
  then: { cluster: "common_http_protocol_options: { idle_timeout: 1s }" }
- says: to shop without a limit
  remedy: HttpProtocolOptions > common_http_protocol_options
  given: { protocol: "typed_extension_protocol_options: { $OPTIONS: { explicit_http_config: { http_protocol_options: {} }, common_http_protocol_options: { idle_timeout: 0s } } }" }
  then: { protocol: *idle }

# Rate limits
- says: "[filter-order]"
  remedy: place it right before the router, and give --into the flag --vouch-for 'limit'
  given: { filters: &limit_first "- { name: limit, typed_config: { '@type': $HTTP.local_ratelimit.v3.LocalRateLimit } }\n- { name: envoy.filters.http.cors }" }
  then: { filters: &limit_last "- { name: envoy.filters.http.cors }\n- { name: limit, typed_config: { '@type': $HTTP.local_ratelimit.v3.LocalRateLimit } }" }
  vouches: true
- says: "[filter-order]"
  remedy: --vouch-for 'limit'
  given:
    filters: &global_limit "- { name: limit, typed_config: { '@type': $HTTP.ratelimit.v3.RateLimit, domain: shop } }"
    action: "rate_limits: [{ actions: [{ remote_address: {} }] }]"
  vouches: true
- says: "[filter-order]"
  remedy: "may stay in front of the filter. In that case, accept this with the comment `# validate --allow filter-order`"
  given: { filters: *limit_first }
  then: { root: "# validate --allow filter-order" }
- says: this rate limit couldn't count detached requests
  remedy: "`# validate --allow filter-order`"
  given:
    filters: *global_limit
    action: "rate_limits: [{ actions: [{ metadata: { descriptor_key: user, metadata_key: { key: login } } }] }]"
  then: { root: "# validate --allow filter-order" }
- says: "[filter-order]"
  remedy: move it right before the router.
  given: { filters: *limit_first, execution: "on_abandoned: retain" }
  then: { filters: *limit_last }
  remains: [if a client times out]
  is_inline: true

# Ways around the filter
- says: "[bypassed]"
  remedy: cover /api/payments with a rule too
  given: { routes: "- { match: { prefix: /api/ }, route: { cluster: shop, prefix_rewrite: / } }" }
  then: { rules: "- { name: api, match: { path: { prefix: /api/payments } }, scope: shared, execution: detached, execute_timeout: 2m }" }
- says: passes connections on to the cluster shop
  remedy: keep covered requests out of it
  given: { listeners: "- { name: tcp, filter_chains: [{ filters: [{ name: tcp, typed_config: { '@type': $EXT.filters.network.tcp_proxy.v3.TcpProxy, cluster: shop } }] }] }" }
  then: { listeners: "- { name: tcp, filter_chains: [{ filters: [{ name: tcp, typed_config: { '@type': $EXT.filters.network.tcp_proxy.v3.TcpProxy, cluster: other } }] }] }" }
- says: "[cluster-header]"
  remedy: list the header in internal_only_headers
  given: { routes: "- { match: { path: /debug }, route: { cluster_header: x-cluster } }" }
  then: { table: "internal_only_headers: [x-cluster]" }
- says: "[upgrade-filters]"
  remedy: remove filters
  given: { manager: "upgrade_configs: [{ upgrade_type: websocket, filters: [{ name: envoy.filters.http.router }] }]" }
  then: { manager: "upgrade_configs: [{ upgrade_type: websocket }]" }
- says: "[request-changed]"
  remedy: "add disallow_system: true and allow_envoy: true to its decoder_header_mutation_rules"
  given: { filters: "- { name: authz, typed_config: { '@type': $HTTP.ext_authz.v3.ExtAuthz, grpc_service: {} } }" }
  then: { filters: "- { name: authz, typed_config: { '@type': $HTTP.ext_authz.v3.ExtAuthz, grpc_service: {}, decoder_header_mutation_rules: { disallow_system: true, allow_envoy: true } } }" }
- says: "[request-changed]"
  remedy: "`# validate --allow request-changed`"
  given: { table: "internal_only_headers: [idempotency-key]" }
  then: { root: "# validate --allow request-changed" }
- says: "[route-rule]"
  remedy: name one of the configuration's rules
  given: { route: "metadata: { filter_metadata: { idempotency: { rule: nobody } } }" }
  then: { route: &names_rule "metadata: { filter_metadata: { idempotency: { rule: payments } } }" }
- says: "[route-rule]"
  remedy: remove route_metadata
  given: { route: *names_rule, plugin: "route_metadata: false" }
  then: { plugin: "" }
- says: "[scope-jwt]"
  remedy: put envoy.filters.http.jwt_authn before the idempotency filter
  given: { scope: &claim "scope: [{ jwt_claim: sub, metadata_key: jwt }]" }
  then: { filters: &login "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { issuer: a } } } }" }
- says: "[hidden-metrics]"
  remedy: keep server.uptime, and the names that begin with wasmcustom.idempotency. or wasm.
  given: { root: "stats_config: { stats_matcher: { inclusion_list: { patterns: [{ prefix: http. }] } } }" }
  then: { root: "stats_config: { stats_matcher: { inclusion_list: { patterns: [{ exact: server.uptime }, { prefix: wasmcustom.idempotency. }, { prefix: wasm. }] } } }" }
- says: "[unread-value]"
  remedy: write the value out
  given: { action: "retry_policy: ${RETRIES}" }
  then: { action: "retry_policy: { retry_on: 5xx }" }
- says: "[unread-value]"
  remedy: write it as a map
  given: { action: "retry_policy: 5xx" }
  then: { action: "retry_policy: { retry_on: 5xx }" }
- says: "[unread-file]"
  remedy: run `validate` where Envoy runs
  given: { root: "dynamic_resources: { cds_config: { path_config_source: { path: clusters.yaml } } }" }
  then: { clusters.yaml: "resources: []" }

# Retries and mirrors that no copy of a route can end
- says: "[route-retries]"
  remedy: remove header_prefix, or the listener's internal_address_config
  given: { root: "header_prefix: x-shop", manager: "internal_address_config: { unix_sockets: true }" }
  then: { manager: "" }
  remains: &breakers [default circuit breakers]
- says: "[mirroring]"
  remedy: take the mirror out
  given: { protocol: &mirror "typed_extension_protocol_options: { $OPTIONS: { common_http_protocol_options: { idle_timeout: 1s }, request_mirror_policies: [{ cluster: other }] } }" }
  then: { protocol: *idle }
- says: "[mirroring]"
  remedy: "`# validate --allow mirroring`"
  given: { protocol: *mirror, flags: --redis 127.0.0.1:6379 --vouch-for request_mirror_policies }
  then: { root: "# validate --allow mirroring" }

# Rules
- says: "[rule-method]"
  remedy: list each method by its name
  given: { covers: "match: { methods: [PSOT] }" }
  then: { covers: "match: { methods: [POST, PATCH] }" }
- says: "[rule-not-before]"
  remedy: write the moment at which the last lost record was written
  given: { rule: "key: { format: uuid7, not_before: '2999-01-01T00:00:00Z' }" }
  then: { rule: "key: { format: uuid7, not_before: '2020-01-01T00:00:00Z' }" }
- says: "[rule-path]"
  remedy: begin it with "/"
  given: { covers: "match: { path: { regex: 'payments/[0-9]+' } }" }
  then: { covers: "match: { path: { regex: '/payments/[0-9]+' } }" }
- says: "[rule-statuses]"
  remedy: "write release_statuses: [401, 402, 407, 421, 425, 429, 501] and replay_statuses: [2xx, 3xx, 400, 403, 404, 405, 409, 410, 412, 413, 415, 422]."
  given: { rule: "release_statuses: [402]" }
  then: { rule: "release_statuses: [401, 402, 407, 421, 425, 429, 501]\nreplay_statuses: [2xx, 3xx, 400, 403, 404, 405, 409, 410, 412, 413, 415, 422]" }
- says: "[rule-statuses]"
  remedy: "write release_statuses: [401, 402, 407, 421, 425, 429, 501] and replay_statuses: [2xx, 400, 403, 404, 405, 409, 410, 412, 413, 415, 422, 503]."
  given: { rule: "release_statuses: [402]\nreplay_statuses: [2xx, 4xx, 503]" }
  then: { rule: "release_statuses: [401, 402, 407, 421, 425, 429, 501]\nreplay_statuses: [2xx, 400, 403, 404, 405, 409, 410, 412, 413, 415, 422, 503]" }
- says: "[slow-release]"
  remedy: remove release_statuses
  given: { rule: "release_statuses: [401, 407, 408, 421, 425, 429, 501, 503]" }
  then: { rule: "" }
- says: "[slow-release]"
  remedy: "write release_statuses: [401, 407, 409, 421, 425, 429, 501] and replay_statuses: [2xx, 3xx, 400, 402, 403, 404, 405, 410, 412, 413, 415, 422]."
  given: { rule: "release_statuses: [401, 407, 408, 409, 421, 425, 429, 501, 503]" }
  then: { rule: "release_statuses: [401, 407, 409, 421, 425, 429, 501]\nreplay_statuses: [2xx, 3xx, 400, 402, 403, 404, 405, 410, 412, 413, 415, 422]" }
- says: "[rule-unchecked]"
  remedy: begin each regex with the text that sets it apart
  given: { rules: "- { name: r$N, match: { methods: [M$N], path: { regex: '/.*/$N' } }, scope: shared, mode: 'off' }" }
  then: { rules: "- { name: r$N, match: { methods: [M$N], path: { regex: '/$N/.*' } }, scope: shared, mode: 'off' }" }
- says: "[rule-unreachable]"
  remedy: put the narrower rule first
  given: { rules: "- { name: all, scope: shared, execution: detached, execute_timeout: 2m }" }
  then: { rules: "- { name: narrow, match: { path: { prefix: /payments } }, scope: shared, execution: detached, execute_timeout: 2m }", covers: "" }
- says: "[rule-unrouted]"
  remedy: compare its hosts and its path with the domains and matches of the routes
  given: { match: "match: { prefix: /orders }" }
  then: { covers: "match: { path: { prefix: /orders } }" }

# gRPC
- says: "[grpc-http2]"
  remedy: "set explicit_http_config: { http2_protocol_options: {} }"
  given: { rule: "grpc: protect", covers: &methods "match: { path: { prefix: /shop.Payments/ } }", protocol: *idle }
  then: { protocol: &http2 "typed_extension_protocol_options: { $OPTIONS: { explicit_http_config: { http2_protocol_options: {} } } }" }
- says: "[grpc-web]"
  remedy: "set grpc: protect in the rule"
  given: { filters: "- { name: envoy.filters.http.grpc_web }", covers: *methods, protocol: *http2 }
  then: { rule: "grpc: protect" }
- says: "[grpc-refused]"
  remedy: "set grpc: protect in the rule"
  given: { filters: "- { name: envoy.filters.http.grpc_http1_bridge }", covers: *methods, protocol: *http2, flags: --redis 127.0.0.1:6379 --vouch-for envoy.filters.http.grpc_http1_bridge }
  then: { rule: "grpc: protect" }
- says: "[grpc-transcoder]"
  remedy: let a rule cover the paths that JSON clients send
  given: { filters: "- { name: json, typed_config: { '@type': $HTTP.grpc_json_transcoder.v3.GrpcJsonTranscoder, services: [shop.Payments] } }", covers: *methods }
  then: { covers: "match: { path: { prefix: /payments } }" }
  remains: *breakers

# Direct execution
- says: "[direct-caller]"
  remedy: remove the header in the cluster's http_filters
  given: { execution: &direct "execution: detached_direct\nexecute_timeout: 2m" }
  then:
    protocol: &not_internal "typed_extension_protocol_options: { $OPTIONS: { common_http_protocol_options: { idle_timeout: 1s }, http_filters: [{ name: not_internal, typed_config: { '@type': $HTTP.header_mutation.v3.HeaderMutation, mutations: { request_mutations: [{ remove: x-envoy-internal }] } } }, { name: envoy.filters.http.upstream_codec }] } }"
  is_inline: true
- says: a detached request now fails after 2m
  remedy: raise execute_timeout above 600s
  given: { execution: *direct, protocol: *not_internal, action: "timeout: 600s" }
  then: { execution: "execution: detached_direct\nexecute_timeout: 601s" }
  is_inline: true
- says: "[direct-filters]"
  remedy: 'use "execution": "detached"'
  given: { execution: *direct, protocol: *not_internal, filters: "- { name: envoy.filters.http.grpc_json_transcoder }" }
  then: { execution: &detached "execution: detached\nexecute_timeout: 2m" }
- says: "[direct-prefix]"
  remedy: use another execution
  given: { execution: *direct, protocol: *not_internal, root: "header_prefix: x-shop" }
  then: { execution: *detached }
  remains: *breakers
- says: "[direct-skips]"
  remedy: 'use "execution": "detached"'
  given: { execution: *direct, protocol: *not_internal, action: "host_rewrite_literal: shop.test" }
  then: { execution: *detached }
- says: "[direct-target]"
  remedy: another execution
  given: { execution: *direct, protocol: *not_internal, cluster: "lb_policy: RING_HASH" }
  then: { execution: *detached }
- says: "[direct-unchecked]"
  remedy: remove the header in the cluster's http_filters
  given: { execution: *direct, protocol: *not_internal, target: "cluster: discovered" }
  then: { target: "cluster: shop" }
  is_inline: true

# The native module
- says: "[native-claims]"
  remedy: put set_filter_state with
  given: { flags: --host native, plugin: &url "store: { redis: { url: 'redis://127.0.0.1:6379' } }\nexecute_cluster: idempotency-execute", scope: *claim, filters: *login }
  then:
    router: |
      - name: claims
        typed_config:
          "@type": $HTTP.set_filter_state.v3.Config
          on_request_headers:
          - object_key: idempotency.jwt_authn
            factory_key: envoy.string
            format_string: { text_format_source: { inline_string: "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn)%" } }
      - { name: envoy.filters.http.router }
- says: "[native-attribute]"
  remedy: let the filter set_filter_state write it into filter state
  given: { flags: --host native, plugin: *url, scope: "scope: [{ property: [metadata, filter_metadata, login, user] }]" }
  then:
    scope: "scope: [{ property: [filter_state, user] }]"
    filters: "- { name: user, typed_config: { '@type': $HTTP.set_filter_state.v3.Config, on_request_headers: [{ object_key: user, factory_key: envoy.string, format_string: { text_format_source: { inline_string: '%DYNAMIC_METADATA(login:user)%' } } }] } }"
