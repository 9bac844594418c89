# What `--into` says of its own. row.rs has the format.

# The store and the rules
- says: the embedded store forgets
  remedy: add --redis HOST:PORT
  given: { flags: "", plugin: "store: { shared_data: {} }" }
  then: { flags: --redis 127.0.0.1:6379 }
- says: the embedded store forgets
  remedy: replace the store with store.redis.url, such as redis://10.0.0.1:6379. A detached rule then needs execute_cluster
  given: { flags: --host native, plugin: "store: { shared_data: {} }" }
  then: { plugin: "store: { redis: { url: 'redis://127.0.0.1:6379' } }\nexecute_cluster: idempotency-execute" }
- says: "[record-format]"
  remedy: "set format: compact"
  given: { plugin: "store: { redis: { format: hash } }", rule: "max_response_body_bytes: 2MiB" }
  then: { plugin: "store: { redis: { format: compact } }" }
- says: "[matcher-skips]"
  remedy: "remove header_prefix, or the route's internal redirect. Without header_prefix, clients can send headers"
  given: { root: "header_prefix: x-shop", action: "internal_redirect_policy: { redirect_response_codes: [303] }", execution: "on_abandoned: retain" }
  then: { root: "" }
  remains: [Envoy cancels its request]
  is_inline: true
- says: if Envoy crashes while a request is running
  remedy: "set on_abandoned: retain"
  given: { rule: "on_abandoned: takeover" }
  then: { rule: "on_abandoned: retain" }
- says: Envoy cancels its request
  remedy: "set execution: detached"
  given: { execution: "on_abandoned: retain" }
  then: { rule: "execution: detached" }
- says: a rule in shadow mode leaves this route as it is
  remedy: generate the file again when you change the mode
  given: { rule: "mode: shadow", action: "request_mirror_policies: [{ cluster: other }]" }
  then: { rule: "" }

# Scopes
- says: no filter sets x-user
  remedy: let your authentication set it
  given: { scope: "scope: [{ header: x-user }]" }
  then:
    filters: &login "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { claim_to_headers: [{ header_name: x-user, claim_name: sub }] } }, rules: [{ match: { prefix: / }, requires: { provider_name: login } }] } }"
- says: no filter sets x-account
  remedy: use a claim of jwt_authn as the scope
  given: { scope: "scope: [{ header: x-account }]", filters: *login }
  then: { scope: &claim "scope: [{ jwt_claim: sub, metadata_key: jwt }]" }
- says: no filter sets x-user
  remedy: "`# validate --allow scope-forgeable`"
  given: { scope: "scope: [{ header: x-user }]" }
  then: { root: "# validate --allow scope-forgeable" }
- says: jwt doesn't set x-user in every covered request
  remedy: list the header in internal_only_headers
  given:
    scope: "scope: [{ header: x-user }]"
    filters: *login
    route: "typed_per_filter_config: { jwt: { '@type': $HTTP.jwt_authn.v3.PerRouteConfig, disabled: true } }"
  then: { table: "internal_only_headers: [x-user]" }
- says: the file doesn't show that authz sets x-user
  remedy: list it in internal_only_headers
  given:
    scope: "scope: [{ header: x-user }]"
    filters: "- { name: authz, typed_config: { '@type': $HTTP.ext_authz.v3.ExtAuthz, grpc_service: {}, decoder_header_mutation_rules: { disallow_system: true } } }"
  then: { table: "internal_only_headers: [x-user]" }
- says: jwt_authn stores the claims under the metadata key own
  remedy: "Set metadata_key: own in that scope"
  given:
    scope: *claim
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { payload_in_metadata: own } } } }"
  then: { scope: "scope: [{ jwt_claim: sub, metadata_key: own }]" }
- says: jwt_authn stores the claims under the metadata key own
  remedy: "add { jwt_claim: iss, metadata_key: own } to the scope"
  given:
    scope: *claim
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { a: { payload_in_metadata: own }, b: { payload_in_metadata: own } } } }"
  then: { scope: "scope: [{ jwt_claim: sub, metadata_key: own }, { jwt_claim: iss, metadata_key: own }]" }
- says: header_in_metadata already uses the metadata key jwt
  remedy: Give the rule's scope another metadata_key
  given:
    scope: *claim
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { login: { header_in_metadata: jwt } } } }"
  then: { scope: "scope: [{ jwt_claim: sub, metadata_key: claims }]" }
- says: jwt_authn has several providers
  remedy: "add { jwt_claim: iss, metadata_key: jwt } to the scope"
  given:
    scope: *claim
    filters: "- { name: jwt, typed_config: { '@type': $HTTP.jwt_authn.v3.JwtAuthentication, providers: { a: { issuer: a }, b: { issuer: b } } } }"
  then: { scope: "scope: [{ jwt_claim: sub, metadata_key: jwt }, { jwt_claim: iss, metadata_key: jwt }]" }

# Time limits
- says: a detached request now fails after 2m
  remedy: raise execute_timeout above 600s
  given: { action: "timeout: 600s" }
  then: { execution: &longer "execution: detached\nexecute_timeout: 601s" }
- says: a detached request now fails after 2m
  remedy: "give the rule's requests a route with timeout: 120s"
  given: { action: "timeout: 0s" }
  then: { routes: "- { match: { prefix: /payments }, route: { cluster: shop, timeout: 120s } }" }
- says: a detached request now fails after 2m
  remedy: raise execute_timeout, and give that route the same timeout
  given: { action: "timeout: 0s\nmax_stream_duration: { max_stream_duration: 0s }" }
  then: { execution: *longer, action: "timeout: 601s" }
- says: a detached request now fails after 2m
  remedy: raise execute_timeout above 600s
  given: { action: "timeout: 0s\nmax_stream_duration: { max_stream_duration: 600s }" }
  then: { execution: *longer }
- says: a detached request now fails after 2m
  remedy: "set execute_timeout: 1h"
  given: { action: "timeout: 3600s" }
  then: { execution: &longest "execution: detached\nexecute_timeout: 1h" }
- says: a detached request now fails after 2m
  remedy: "lower this route's timeout to at most 3600s"
  given: { action: "timeout: 7200s" }
  then: { execution: *longest, action: "timeout: 3600s" }

# Retries
- says: requests that no rule covers are no longer retried, because each try has a time limit
  remedy: remove that cause
  given: { action: "retry_policy: { retry_on: 5xx, per_try_timeout: 1s }" }
  then: { action: "retry_policy: { retry_on: 5xx }" }

# Listeners
- says: this file has several listeners for HTTP
  remedy: choose with --listener
  given:
    listeners: &second |
      - name: second
        traffic_direction: INBOUND
        address: { socket_address: { address: 127.0.0.1, port_value: 10001 } }
        filter_chains:
        - filters:
          - name: manager
            typed_config:
              "@type": $EXT.filters.network.http_connection_manager.v3.HttpConnectionManager
              normalize_path: true
              merge_slashes: true
              path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
              route_config: { virtual_hosts: [{ name: all, domains: ["*"], routes: [{ match: { prefix: / }, route: { cluster: other } }] }] }
              http_filters: [{ name: envoy.filters.http.router }]
  then: { flags: &both --redis 127.0.0.1:6379 --listener ingress --listener second }
- says: "these listeners stay unprotected: second"
  remedy: add --listener for each
  given: { listeners: *second, flags: &first --redis 127.0.0.1:6379 --listener ingress }
  then: { flags: *both }
- says: "[bypassed]"
  remedy: as `--into` does for each --listener
  given: { listeners: *second, flags: *first, target: "cluster: other" }
  then: { flags: *both }
- says: a drain can't close these listeners
  remedy: "add `traffic_direction: INBOUND` beside the address"
  given: { listeners: *second, flags: *both, direction: "" }
  then: { direction: "traffic_direction: INBOUND" }
- says: a drain can't close these listeners
  remedy: "add `traffic_direction: OUTBOUND`"
  given: { listeners: *second, flags: *both, direction: "" }
  then: { direction: "traffic_direction: OUTBOUND" }
- says: the listeners from LDS get no filter
  remedy: move them to static_resources and remove lds_config
  given: { root: "dynamic_resources: { lds_config: { ads: {} } }" }
  then: { root: "", listeners: *second, flags: *both }
- says: routes from RDS, from scoped_routes or from a matcher are not changed
  remedy: list the routes in route_config
  given: { table: "vhds: { config_source: { ads: {} } }" }
  then: { table: "" }

# Refusals
- says: the last of these http_filters is not the router
  remedy: Add the router
  given: { router: "- { name: envoy.filters.http.cors }" }
  then: { filters: "- { name: envoy.filters.http.cors }", router: "- { name: envoy.filters.http.router }" }
- says: must come before the transcoder
  remedy: move the transcoder right before the router
  given: { filters: "- { name: envoy.filters.http.grpc_json_transcoder }\n- { name: envoy.filters.http.cors }" }
  then: { filters: "- { name: envoy.filters.http.cors }\n- { name: envoy.filters.http.grpc_json_transcoder }" }
- says: envoy.router is an obsolete name
  remedy: write envoy.filters.http.router, with a typed_config
  given: { router: "- { name: envoy.router }" }
  then: { router: &typed_router "- { name: envoy.filters.http.router, typed_config: { '@type': $HTTP.router.v3.Router } }" }
- says: is configured by the v2 API
  remedy: Give it a typed_config of the v3 API
  given: { router: "- { name: envoy.filters.http.router, config: {} }" }
  then: { router: *typed_router }
- says: the filter needs the name idempotency-execute
  remedy: rename yours
  given: { clusters: "- { name: idempotency-execute, connect_timeout: 1s }" }
  then: { clusters: "- { name: executions, connect_timeout: 1s }" }

# CORS
- says: so a browser may be unable to send an idempotency key
  remedy: add idempotency-key to access-control-allow-headers
  given: { host: "response_headers_to_add: [{ header: { key: access-control-allow-headers, value: authorization } }]" }
  then: { host: "response_headers_to_add: [{ header: { key: access-control-allow-headers, value: 'authorization,idempotency-key' } }]" }
