# A year of edits. edit.rs has the format. What an edit does to a retry is measured, not listed.

# Routes
- name: a public /healthz
  behind: [jwt, claim, http, grpc]
  route:
    match: { path: /healthz }
    direct_response: { status: 200 }
    typed_per_filter_config: { auth: { "@type": $CONFIG.route.v3.FilterConfig, disabled: true } }
  jwt: { rules: [{ match: { path: /healthz } }, &login { match: { prefix: / }, requires: { provider_name: login } }] }
- name: a route to a new service
  route: { match: { prefix: /search }, route: { cluster: second } }
- name: a canary for payments
  route:
    match: { prefix: /payments }
    route: { weighted_clusters: { clusters: [{ name: shop, weight: 9 }, { name: second, weight: 1 }] } }
- name: the service moves payments to /v2
  route: { match: { prefix: /payments }, route: { cluster: shop, prefix_rewrite: /v2/payments, timeout: 30.5s } }
- name: retries
  host: { retry_policy: { retry_on: 5xx, num_retries: 2 } }
- name: a header for the service, and HSTS
  host:
    request_headers_to_add: [{ header: { key: x-region, value: eu } }]
    response_headers_to_add: [{ header: { key: strict-transport-security, value: max-age=600 } }]

# The listener
- name: TLS with SNI
  behind: [jwt, claim, http, grpc]
  listener:
    listener_filters:
    - { name: tls, typed_config: { "@type": $EXTENSIONS.filters.listener.tls_inspector.v3.TlsInspector } }
  chain:
    filter_chain_match: { server_names: [shop.test] }
    transport_socket:
      name: tls
      typed_config:
        "@type": $EXTENSIONS.transport_sockets.tls.v3.DownstreamTlsContext
        common_tls_context:
          tls_certificates: [{ certificate_chain: { filename: $CERTIFICATE }, private_key: { filename: $PRIVATE_KEY } }]
- name: denied addresses
  behind: [jwt, http, grpc]
  network_filter:
    name: denied
    typed_config:
      "@type": $NETWORK.rbac.v3.RBAC
      stat_prefix: denied
      rules: &denied
        action: DENY
        policies:
          abuse: { permissions: [{ any: true }], principals: [{ direct_remote_ip: { address_prefix: 127.9.0.0, prefix_len: 16 } }] }
- name: a limit on connections
  network_filter:
    name: limit
    typed_config: { "@type": $NETWORK.connection_limit.v3.ConnectionLimit, stat_prefix: limit, max_connections: 1000 }
- name: timeouts, and a server name
  manager: { request_headers_timeout: 20.5s, common_http_protocol_options: { idle_timeout: 300s }, server_name: shop }
- name: an access log
  manager:
    access_log: [{ name: log, typed_config: { "@type": $EXTENSIONS.access_loggers.stream.v3.StdoutAccessLog } }]
- name: a load balancer in front
  behind: [jwt, http, grpc]
  manager: { use_remote_address: true, xff_num_trusted_hops: 1 }
- name: merged slashes
  path: /payments//cards
  manager: { merge_slashes: true }

# Filters that pass a request or refuse it
- name: a global rate limit
  behind: [jwt, claim, http, grpc]
  first_filter:
    name: global_limit
    typed_config:
      "@type": $HTTP.ratelimit.v3.RateLimit
      domain: shop
      timeout: 20.5s
      rate_limit_service: { grpc_service: { envoy_grpc: { cluster_name: limits } }, transport_api_version: V3 }
  host: { rate_limits: [{ actions: [{ generic_key: { descriptor_value: all } }] }] }
- name: a local rate limit
  first_filter:
    name: local_limit
    typed_config:
      "@type": $HTTP.local_ratelimit.v3.LocalRateLimit
      stat_prefix: limit
      token_bucket: { max_tokens: 1000, fill_interval: 0.5s }
      filter_enabled: { default_value: { numerator: 100 } }
      filter_enforced: { default_value: { numerator: 100 } }
- name: denied addresses, by HTTP
  first_filter: { name: denied, typed_config: { "@type": $HTTP.rbac.v3.RBAC, rules: *denied } }
- name: CORS
  first_filter: { name: envoy.filters.http.cors, typed_config: { "@type": $HTTP.cors.v3.Cors } }
  host:
    typed_per_filter_config:
      envoy.filters.http.cors:
        { "@type": $HTTP.cors.v3.CorsPolicy, allow_origin_string_match: [{ exact: "https://shop.test" }], allow_headers: authorization }
- name: compressed responses
  first_filter:
    name: gzip
    typed_config:
      "@type": $HTTP.compressor.v3.Compressor
      compressor_library: { name: gzip, typed_config: { "@type": $EXTENSIONS.compression.gzip.compressor.v3.Gzip } }
- name: a script for responses
  first_filter:
    name: script
    typed_config:
      "@type": $HTTP.lua.v3.Lua
      default_source_code: { inline_string: "function envoy_on_response(handle) handle:headers():remove('x-powered-by') end" }
- name: a mutation of responses
  first_filter:
    name: mutation
    typed_config: { "@type": $HTTP.header_mutation.v3.HeaderMutation, mutations: { response_mutations: [{ remove: x-debug }] } }

# Filters that change a request
- name: a script that tags requests
  last_filter:
    name: script
    typed_config:
      "@type": $HTTP.lua.v3.Lua
      default_source_code: { inline_string: "function envoy_on_request(handle) handle:headers():replace('x-tag', 'a') end" }
- name: a script that spells accounts in upper case
  last_filter:
    name: script
    typed_config:
      "@type": $HTTP.lua.v3.Lua
      default_source_code:
        inline_string: |
          function envoy_on_request(handle)
            handle:headers():replace('x-account-id', handle:headers():get('x-account-id'):upper())
          end
- name: the account is copied into another header
  sets: { key: x-customer, value: "%REQ(x-account-id)%" }
- name: accounts get their region
  is_shown: true
  sets: { key: x-account-id, value: "eu-%REQ(x-account-id)%" }
- name: keys get a version
  behind: [jwt, http, grpc]
  is_shown: true
  sets: { key: idempotency-key, value: "v2-%REQ(idempotency-key)%" }

# Authentication
- name: a new signing key, or another timeout
  behind: [jwt, claim, http, grpc]
  jwt: { providers: { login: { local_jwks: { inline_string: $MORE_KEYS }, clock_skew_seconds: 30 } } }
  http: { http_service: { server_uri: { timeout: 30.5s } } }
  grpc: { grpc_service: { timeout: 30.5s } }
- name: other refusals
  behind: [jwt, http, grpc]
  jwt: { bypass_cors_preflight: true, providers: { login: { audiences: [api] } } }
  http: { status_on_error: { code: ServiceUnavailable } }
  grpc: { status_on_error: { code: ServiceUnavailable }, stat_prefix: authorizer }
- name: the service gets the email address too
  behind: [jwt, claim, http]
  jwt:
    providers:
      login:
        forward: true
        claim_to_headers: [{ header_name: x-account-id, claim_name: sub }, { header_name: x-email, claim_name: email }]
  http:
    http_service: { authorization_response: { allowed_upstream_headers: { patterns: [{ exact: x-account-id }, { exact: x-email }] } } }
- name: a provider for the back office
  behind: [jwt]
  jwt:
    providers: { staff: &staff { issuer: staff, payload_in_metadata: staff, local_jwks: { inline_string: $KEYS } } }
    rules: [{ match: { prefix: /admin }, requires: { provider_name: staff } }, *login]
- name: a second provider for payments
  behind: [jwt]
  jwt:
    providers: { staff: *staff }
    rules:
    - { match: { prefix: / }, requires: { requires_any: { requirements: [{ provider_name: login }, { provider_name: staff }] } } }
- name: the claim email in place of sub
  behind: [jwt]
  is_shown: true
  jwt: { providers: { login: { claim_to_headers: [{ header_name: x-account-id, claim_name: email }] } } }
- name: the scope has the claim email in place of sub
  behind: [claim]
  is_shown: true
  rules: { defaults: { scope: [{ jwt_claim: email, metadata_key: jwt }] } }
- name: the account comes from the email address
  behind: [jwt, http]
  jwt:
    providers:
      login: { claim_to_headers: [{ header_name: x-account-id, claim_name: sub }, { header_name: x-email, claim_name: email }] }
  http:
    http_service: { authorization_response: { allowed_upstream_headers: { patterns: [{ exact: x-account-id }, { exact: x-email }] } } }
  sets: { key: x-account-id, value: "%REQ(x-email)%" }
- name: payments need no token
  behind: [jwt, claim]
  jwt: { rules: [{ match: { prefix: /payments } }, *login] }
- name: the authorizer's next version, at another path
  behind: [http]
  http: { http_service: { path_prefix: /next } }
- name: the authorizer's next version, at another address
  behind: [http, grpc]
  has_next_authorizer: true

# Rules and the store
- name: a rule for refunds
  last_rule: { name: refunds, match: { path: { prefix: /refunds } } }
- name: a rule by a claim, for which --into edits the provider
  behind: [jwt]
  last_rule: { name: refunds, match: { path: { prefix: /refunds } }, scope: [{ jwt_claim: sub, metadata_key: jwt }] }
- name: records live longer, and duplicates wait
  rules: { defaults: { record_ttl: 48h, in_flight: wait } }
- name: uncovered requests skip the filter
  flags: --skip-uncovered
- name: a last rule for all paths in shadow mode
  is_shown: true
  path: /shops/my%20shop/pay
  last_rule: { name: rest, match: { path: { prefix: / } }, mode: shadow }
- name: a last rule for all paths
  path: /shops/my%20shop/pay
  last_rule: { name: rest, match: { path: { prefix: / } } }
- name: a namespace
  is_shown: true
  rules: { defaults: { namespace: eu } }
- name: another prefix in Redis
  is_shown: true
  rules: { store: { redis: { key_prefix: "shop:" } } }
- name: a route that switches the filter off
  is_shown: true
  route: { match: { prefix: /payments }, route: { cluster: shop }, metadata: { filter_metadata: { idempotency: { "off": true } } } }

# A last route switches the filter off for all that the earlier ones leave.
- name: the route of payments is deleted
  behind: [jwt]
  is_shown: true
  before: &with_exempt_rest
    host:
      routes:
      - &payments { match: { prefix: /payments }, route: { cluster: shop } }
      - &exempt_rest { match: { prefix: / }, route: { cluster: shop }, metadata: { filter_metadata: { idempotency: { "off": true } } } }
  host: { routes: [*exempt_rest] }
- name: the route of payments moves to the end
  behind: [grpc]
  is_shown: true
  before: *with_exempt_rest
  host: { routes: [*exempt_rest, *payments] }
- name: a route to a new service, in front of the exempt rest
  behind: [jwt]
  before: *with_exempt_rest
  host: { routes: [*payments, { match: { prefix: /search }, route: { cluster: second } }, *exempt_rest] }
