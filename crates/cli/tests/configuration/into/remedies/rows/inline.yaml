# Routes that run inline. row.rs has the format.

# Unknown settings
- says: this route runs inline because of `lb_subset_config` and `metadata_match`
  remedy: --vouch-for 'lb_subset_config' --vouch-for 'metadata_match'
  given: { cluster: &subsets "lb_subset_config: { fallback_policy: ANY_ENDPOINT }", action: "metadata_match: { filter_metadata: {} }" }
  vouches: true
- says: every route of this listener runs inline because of `lb_subset_config` and `loop`
  remedy: --vouch-for 'lb_subset_config' --vouch-for 'loop'
  given: { cluster: *subsets, filters: "- { name: loop, typed_config: { '@type': $HTTP.cdn_loop.v3.CdnLoopConfig } }" }
  vouches: true
- says: as do the routes at line
  remedy: --vouch-for 'lb_subset_config'
  given: { cluster: *subsets, routes: "- { match: { prefix: /payments/cards }, route: { cluster: shop } }" }
  vouches: true
- says: so all of rule payments runs inline
  remedy: --vouch-for 'lb_subset_config'
  given: { cluster: *subsets, flags: --host native, plugin: "store: { redis: { url: 'redis://127.0.0.1:6379' } }\nexecute_cluster: idempotency-execute" }
  vouches: true
- says: the cluster discovered is not in the file
  remedy: --vouch-for 'discovered'
  given: { target: "cluster: discovered" }
  vouches: true
- says: "rule payments has on_unknown: release"
  remedy: --vouch-for 'rule:payments'
  given: { cluster: *subsets, rule: "on_unknown: release", root: "# validate --allow on_unknown" }
  then: { flags: "--redis 127.0.0.1:6379 --vouch-for rule:payments" }
  remains: [a retry runs again]
  is_inline: true
- says: state is not known to work the same
  remedy: --vouch-for 'state'
  given: { filters: "- { name: state, typed_config: { '@type': $HTTP.set_filter_state.v3.Config, on_request_headers: [{ object_key: user, factory_key: envoy.string, shared_with_upstream: ONCE }] } }" }
  vouches: true
- says: because of `state`
  remedy: --vouch-for 'state'
  given: { filters: "- { name: state, typed_config: { '@type': $HTTP.set_filter_state.v3.Config, on_request_headers: [{ object_key: envoy.tcp_proxy.cluster, factory_key: envoy.string }] } }" }
  vouches: true
- says: --vouch-for nothing has no effect
  remedy: leave the flag out
  given: { flags: --redis 127.0.0.1:6379 --vouch-for nothing }
  then: { flags: --redis 127.0.0.1:6379 }

# Lost settings
- says: because of `%DOWNSTREAM_LOCAL_PORT%` and `%PROTOCOL%`
  remedy: put the value into a header
  given: { route: "request_headers_to_add: [{ header: { key: x-via, value: '%PROTOCOL% %DOWNSTREAM_LOCAL_PORT%' } }]" }
  then:
    route: ""
    filters: "- { name: via, typed_config: { '@type': $HTTP.header_mutation.v3.HeaderMutation, mutations: { request_mutations: [{ append: { header: { key: x-via, value: '%PROTOCOL% %DOWNSTREAM_LOCAL_PORT%' } } }] } } }"
- says: because of `%DYNAMIC_METADATA%`
  remedy: claim_to_headers of jwt_authn
  given: { route: "request_headers_to_add: [{ header: { key: x-user, value: '%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:jwt:sub)%' } }]" }
  then:
    route: ""
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { claim_to_headers: [{ header_name: x-user, claim_name: sub }] } } } }"
- says: needs the client's address
  remedy: use a listener on an IP address
  given: { address: "address: { pipe: { path: shop.sock } }", action: "hash_policy: [{ connection_properties: { source_ip: true } }]" }
  then: { address: "address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }" }
- says: because of `%UPSTREAM_HOST%`
  remedy: set this header in the route's response_headers_to_add
  given: { filters: "- { name: host, typed_config: { '@type': $HTTP.header_mutation.v3.HeaderMutation, mutations: { response_mutations: [{ append: { header: { key: x-host, value: '%UPSTREAM_HOST%' } } }] } } }" }
  then: { filters: "", route: "response_headers_to_add: [{ header: { key: x-host, value: '%UPSTREAM_HOST%' } }]" }
- says: because of `stateful_session`
  remedy: use a hash_policy by a header
  given: { filters: "- { name: session, typed_config: { '@type': $HTTP.stateful_session.v3.StatefulSession } }" }
  then: { filters: "", action: "hash_policy: [{ header: { header_name: x-session } }]", cluster: "lb_policy: RING_HASH" }
- says: because of `envoy.lb` and `subset`
  remedy: remove it
  given: { filters: "- { name: subset, typed_config: { '@type': $HTTP.set_metadata.v3.Config, metadata: [{ metadata_namespace: envoy.lb }, { metadata_namespace: audit }] } }" }
  then: { filters: "- { name: subset, typed_config: { '@type': $HTTP.set_metadata.v3.Config, metadata: [{ metadata_namespace: audit }] } }" }
  vouches: true
- says: because of `connection_pool_per_downstream_connection`
  remedy: remove it
  given: { cluster: "connection_pool_per_downstream_connection: true" }
  then: { cluster: "" }
- says: because of `ProxyProtocolUpstreamTransport`
  remedy: replace this transport_socket with the one inside it
  given: { cluster: "transport_socket: { name: proxied, typed_config: { '@type': $EXT.transport_sockets.proxy_protocol.v3.ProxyProtocolUpstreamTransport, transport_socket: { name: tls, typed_config: { '@type': $EXT.transport_sockets.tls.v3.UpstreamTlsContext } } } }" }
  then: { cluster: "transport_socket: { name: tls, typed_config: { '@type': $EXT.transport_sockets.tls.v3.UpstreamTlsContext } }" }
- says: because of `stateful_formatter`
  remedy: remove it
  given: { cluster: "http_protocol_options: { header_key_format: { stateful_formatter: { name: preserve_case } } }" }
  then: { cluster: "http_protocol_options: {}" }
- says: because of `ttl`
  remedy: remove ttl
  given: { action: "hash_policy: [{ cookie: { name: session, ttl: 60s } }]" }
  then: { action: "hash_policy: [{ cookie: { name: session } }]" }
- says: because of `use_downstream_protocol_config`
  remedy: give the cluster one protocol with explicit_http_config
  given: { protocol: "typed_extension_protocol_options: { $OPTIONS: { common_http_protocol_options: { idle_timeout: 4s }, use_downstream_protocol_config: { http_protocol_options: {} } } }" }
  then: { protocol: "typed_extension_protocol_options: { $OPTIONS: { common_http_protocol_options: { idle_timeout: 4s }, explicit_http_config: { http_protocol_options: {} } } }" }
- says: because of `CLUSTER_PROVIDED` and `ORIGINAL_DST`
  remedy: give this route a cluster that lists the service's endpoints
  given: { target: "cluster: original", clusters: "- { name: original, type: ORIGINAL_DST, lb_policy: CLUSTER_PROVIDED }" }
  then: { target: "cluster: shop" }
- says: because of `internal_redirect_policy`
  remedy: remove it from this route
  given: { action: "internal_redirect_policy: { max_internal_redirects: 1 }" }
  then: { action: "" }
- says: can't tell the two entries for shop apart
  remedy: list each cluster once
  given: { target: "weighted_clusters: { clusters: [{ name: shop, weight: 1 }, { name: shop, weight: 2 }] }" }
  then: { target: "weighted_clusters: { clusters: [{ name: shop, weight: 3 }] }" }
- says: another route has the same match and clusters
  remedy: give the routes the same settings
  given: { routes: "- { name: shop, match: { prefix: /, runtime_fraction: { default_value: { numerator: 5 } } }, route: { cluster: shop, timeout: 9s } }" }
  then: { routes: "- { name: shop, match: { prefix: /, runtime_fraction: { default_value: { numerator: 5 } } }, route: { cluster: shop } }" }

# With a header_prefix, the execution listener chooses the route again.
- says: the route depends on expect
  remedy: choose the route by something else
  given:
    root: &again "header_prefix: x-shop"
    cluster: &breakers "circuit_breakers: { thresholds: [{ max_connections: 100000, max_requests: 100000 }] }"
    match: "match: { prefix: /, headers: [{ name: expect }] }"
  then: { match: "match: { prefix: /, headers: [{ name: x-tenant }] }" }
- says: the route depends on x-user, which JwtAuthentication changes
  remedy: set clear_route_cache in that filter
  given:
    root: *again
    cluster: *breakers
    match: "match: { prefix: /, headers: [{ name: x-user }] }"
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { claim_to_headers: [{ header_name: x-user, claim_name: sub }] } } } }"
  then:
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { clear_route_cache: true, claim_to_headers: [{ header_name: x-user, claim_name: sub }] } } } }"
- says: because of `require_tls`
  remedy: "use require_tls: ALL"
  given: { root: *again, cluster: *breakers, host: "require_tls: EXTERNAL_ONLY" }
  then: { host: "require_tls: ALL" }
- says: draws this chance anew
  remedy: give that filter its settings in the virtual host
  given:
    root: *again
    cluster: *breakers
    filters: "- { name: rbac, typed_config: { '@type': $HTTP.rbac.v3.RBAC } }"
    target: "weighted_clusters: { clusters: [{ name: shop, weight: 1, typed_per_filter_config: { rbac: { '@type': $HTTP.rbac.v3.RBACPerRoute } } }, { name: other, weight: 1 }] }"
  then:
    host: "typed_per_filter_config: { rbac: { '@type': $HTTP.rbac.v3.RBACPerRoute } }"
    target: "weighted_clusters: { clusters: [{ name: shop, weight: 1 }, { name: other, weight: 1 }] }"
  vouches: true
- says: removes the internal_only_headers again
  remedy: remove these headers with early_header_mutation_extensions
  given:
    envoy.yaml: |
      # validate --allow scope
      static_resources:
        listeners:
        - name: ingress
          address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }
          filter_chains:
          - filters:
            - name: manager
              typed_config:
                "@type": $EXT.filters.network.http_connection_manager.v3.HttpConnectionManager
                rds: { route_config_name: shop, config_source: { path_config_source: { path: routes.yaml } } }
                early_header_mutation_extensions:
                - { name: strip, typed_config: { "@type": $EXT.http.early_header_mutation.header_mutation.v3.HeaderMutation, mutations: [{ remove: x-user }] } }
                http_filters:
                - { name: envoy.filters.http.router }
        clusters: [{ name: shop, connect_timeout: 1s, common_http_protocol_options: { idle_timeout: 4s } }]
    covers: "match: { methods: [POST] }"
    routes.yaml: "resources: [{ '@type': type.googleapis.com/envoy.config.route.v3.RouteConfiguration, name: shop, internal_only_headers: [x-user], virtual_hosts: [{ name: shop, domains: ['*'], routes: [{ match: { prefix: / }, route: { cluster: shop } }] }] }]"
  then:
    routes.yaml: "resources: [{ '@type': type.googleapis.com/envoy.config.route.v3.RouteConfiguration, name: shop, virtual_hosts: [{ name: shop, domains: ['*'], routes: [{ match: { prefix: / }, route: { cluster: shop } }] }] }]"
  vouches: true
  remains: [routes from RDS]
