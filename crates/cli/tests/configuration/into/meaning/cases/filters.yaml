# HTTP filters.
- name: jwt_authn
  claims: [authorization]
  headers:
    authorization: Bearer eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJpc3N1ZXIiLCJzdWIiOiJhbGljZSIsImp0aSI6IjEifQ.GNNND2t8bsN6-dLlO5ojtUhcpzIK3XTFG1QmK1HQq1w
  settings:
    filters:
    - name: jwt
      typed_config:
        "@type": $HTTP.jwt_authn.v3.JwtAuthentication
        providers:
          login:
            issuer: issuer
            claim_to_headers: [{ header_name: x-user, claim_name: sub }]
            local_jwks:
              inline_string: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}'
        rules: [{ match: { prefix: / }, requires: { provider_name: login } }]
  requests:
  - { headers: { x-user: mallory }, shows: ["service: x-user: alice"], lacks: [mallory] }
  - { headers: { authorization: Bearer none }, runs: 0, shows: ["client: status 401"] }

- name: basic_auth
  claims: [authorization]
  headers: { authorization: Basic YWxpY2U6c2VjcmV0 }
  settings:
    filters:
    - name: basic_auth
      typed_config:
        "@type": $HTTP.basic_auth.v3.BasicAuth
        users: { inline_string: "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=" }
        forward_username_header: x-user
  requests:
  - shows: ["service: x-user: alice"]
  - { headers: { authorization: Basic YTpi }, runs: 0, shows: ["client: status 401"] }

- name: ext_authz
  settings:
    filters:
    - name: ext_authz
      typed_config:
        "@type": $HTTP.ext_authz.v3.ExtAuthz
        http_service:
          server_uri: { uri: helper, cluster: helper, timeout: 30s }
          path_prefix: /allow
          authorization_response:
            allowed_upstream_headers: { patterns: [{ exact: x-user }] }
            allowed_client_headers: { patterns: [{ exact: x-reason }] }
  requests:
  - { headers: { x-user: mallory }, shows: ["service: x-user: alice"], lacks: [mallory] }
  - { path: /payments/denied, runs: 0, shows: ["client: status 403"] }

- name: ext_proc for requests
  settings:
    filters:
    - name: ext_proc
      typed_config:
        "@type": $HTTP.ext_proc.v3.ExternalProcessor
        http_service: { http_service: { http_uri: { uri: "http://helper/process", cluster: helper, timeout: 30s } } }
        message_timeout: 30s
        processing_mode: { response_header_mode: SKIP }
  requests:
  - shows: ["service: x-processed: yes"]

- name: rbac
  settings:
    filters:
    - name: rbac
      typed_config:
        "@type": $HTTP.rbac.v3.RBAC
        rules:
          action: DENY
          policies:
            blocked: { permissions: [{ any: true }], principals: [{ direct_remote_ip: { address_prefix: 127.0.0.66, prefix_len: 32 } }] }
  requests:
  - shows: ["client: status 201"]
  - { source: 127.0.0.66, runs: 0, shows: ["client: status 403"] }

- name: rate limits
  settings:
    filters:
    - name: ratelimit
      typed_config:
        "@type": $HTTP.ratelimit.v3.RateLimit
        domain: shop
        timeout: 30s
        rate_limit_service: { grpc_service: { envoy_grpc: { cluster_name: helper } } }
    - name: local_ratelimit
      typed_config:
        "@type": $HTTP.local_ratelimit.v3.LocalRateLimit
        stat_prefix: local
        token_bucket: { max_tokens: 100000, fill_interval: 600s }
        filter_enabled: { default_value: { numerator: 100 } }
        filter_enforced: { default_value: { numerator: 100 } }
        enable_x_ratelimit_headers: DRAFT_VERSION_03
    host: { rate_limits: [{ actions: [{ generic_key: { descriptor_value: shop } }] }] }
    action: { rate_limits: [{ actions: [{ remote_address: {} }] }] }
  random: ["client: x-ratelimit-remaining:", "client: x-ratelimit-reset:"]
  requests:
  - shows: ["service: x-quota: left", "client: x-ratelimit-limit: 100000"]

- name: rate limits for which the user vouches
  claims: [all]
  vouch_for: [global_behind, local_behind]
  settings:
    filters:
    - name: global_behind
      typed_config:
        "@type": $HTTP.ratelimit.v3.RateLimit
        domain: shop
        timeout: 30s
        rate_limit_service: { grpc_service: { envoy_grpc: { cluster_name: helper } } }
    - name: local_behind
      typed_config:
        "@type": $HTTP.local_ratelimit.v3.LocalRateLimit
        stat_prefix: behind
        token_bucket: { max_tokens: 100000, fill_interval: 600s }
        filter_enabled: { default_value: { numerator: 100 } }
        filter_enforced: { default_value: { numerator: 100 } }
    action: { rate_limits: [{ actions: [{ remote_address: {} }] }] }
  requests:
  - shows: ["service: x-quota: left"]

- name: filter state that a filter in front reads
  settings:
    filters:
    - name: tier_state
      typed_config:
        "@type": $HTTP.set_filter_state.v3.Config
        on_request_headers:
        - { object_key: tier, factory_key: envoy.string, format_string: { text_format_source: { inline_string: gold } } }
    - name: tier_header
      typed_config:
        "@type": $HTTP.header_mutation.v3.HeaderMutation
        mutations: { request_mutations: [{ append: { header: { key: x-state, value: "%FILTER_STATE(tier:PLAIN)%" } } }] }
  requests:
  - shows: ["service: x-state: gold"]

- name: cors and csrf
  settings:
    filters:
    - { name: cors, typed_config: { "@type": $HTTP.cors.v3.Cors } }
    - name: csrf
      typed_config:
        "@type": $HTTP.csrf.v3.CsrfPolicy
        filter_enabled: { default_value: { numerator: 100 } }
        additional_origins: [{ exact: app.test }]
    host: { cors: { allow_origin_string_match: [{ exact: "https://app.test" }] } }
    action: { cors: { allow_credentials: true } }
  headers: { origin: "https://app.test" }
  requests:
  - shows: ["client: access-control-allow-origin: https://app.test", "client: access-control-allow-credentials: true"]
  - { headers: { origin: "https://other.test" }, runs: 0, shows: ["client: status 403"] }

- name: buffer, fault and health_check
  settings:
    filters:
    - { name: buffer, typed_config: { "@type": $HTTP.buffer.v3.Buffer, max_request_bytes: 4000000 } }
    - name: fault
      typed_config: { "@type": $HTTP.fault.v3.HTTPFault, abort: { header_abort: {}, percentage: { numerator: 100 } } }
    - name: health
      typed_config:
        "@type": $HTTP.health_check.v3.HealthCheck
        pass_through_mode: false
        headers: [{ name: ":path", string_match: { exact: /health } }]
  requests:
  - shows: ["client: status 201"]
  - { headers: { x-envoy-fault-abort-request: "418" }, runs: 0, shows: ["client: status 418"] }
  - { method: GET, path: /health, runs: 0, is_sampled: false, shows: ["client: status 200"] }

- name: compressor
  claims: [body]
  # gzip's output depends on the pieces in which it gets the body.
  random: ['client: body \x1f\x8b', "span: response_size:"]
  settings:
    filters:
    - name: compressor
      typed_config:
        "@type": $HTTP.compressor.v3.Compressor
        compressor_library: { name: gzip, typed_config: { "@type": $EXT.compression.gzip.compressor.v3.Gzip } }
  requests:
  - { headers: { accept-encoding: gzip }, shows: ["client: content-encoding: gzip"] }
  - shows: ["client: body paid"]

- name: grpc_web and statistics of gRPC
  different_if_detached: ["service: content-length:"]
  claims: [all]
  settings:
    filters:
    - { name: grpc_web, typed_config: { "@type": $HTTP.grpc_web.v3.GrpcWeb } }
    - name: all_methods
      typed_config: { "@type": $HTTP.grpc_stats.v3.FilterConfig, stats_for_all_methods: true, emit_filter_state: true }
    - name: some_methods
      typed_config:
        "@type": $HTTP.grpc_stats.v3.FilterConfig
        individual_method_stats_allowlist: { services: [{ name: payments.Shop, method_names: [Pay] }] }
        replace_dots_in_grpc_service_name: true
    router: { suppress_grpc_request_failure_code_stats: true }
    cluster: { http2_protocol_options: {} }
    route:
      response_headers_to_add: [{ header: { key: x-grpc, value: "%GRPC_STATUS%" } }]
  requests:
  - path: /payments.Shop/Pay
    headers: { content-type: application/grpc-web-text, accept: application/grpc-web }
    body: AAAAAAIIAQ==
    shows: ["service: content-type: application/grpc", "grpc-status:0"]

- name: the transcoder
  claims: [all]
  different_if_detached: &framing ["client: content-length:", "client: transfer-encoding:"]
  settings:
    filters:
    - name: transcoder
      typed_config:
        "@type": $HTTP.grpc_json_transcoder.v3.GrpcJsonTranscoder
        # package payments; message P { int32 amount = 1; } service Shop { rpc Pay(P) returns (P); }
        proto_descriptor_bin: &descriptor ClkKB3AucHJvdG8SCHBheW1lbnRzIhMKAVASDgoGYW1vdW50GAEgASgFMicKBFNob3ASHwoDUGF5EgsucGF5bWVudHMuUBoLLnBheW1lbnRzLlBiBnByb3RvMw==
        services: [payments.Shop]
        auto_mapping: true
    cluster: { http2_protocol_options: {} }
  requests:
  - &transcoded
    path: /payments.Shop/Pay
    headers: { content-type: application/json }
    body: '{"amount": 1}'
    shows: ["service: content-type: application/grpc", 'amount\":7']

- name: the transcoder on the incoming route
  claims: [all]
  different_if_detached: *framing
  settings:
    filters:
    - name: transcoder
      typed_config:
        "@type": $HTTP.grpc_json_transcoder.v3.GrpcJsonTranscoder
        proto_descriptor_bin: *descriptor
        services: [payments.Shop]
        auto_mapping: true
        match_incoming_request_route: true
    cluster: { http2_protocol_options: {} }
  requests: [*transcoded]

- name: header_mutation at each level
  settings:
    filters:
    - name: mutation
      typed_config:
        "@type": $HTTP.header_mutation.v3.HeaderMutation
        mutations:
          request_mutations: [{ append: { header: { key: x-level, value: "filter %PROTOCOL%" } } }]
          response_mutations: [{ append: { header: { key: x-level, value: filter } } }]
    table:
      typed_per_filter_config:
        mutation:
          "@type": $HTTP.header_mutation.v3.HeaderMutationPerRoute
          mutations: { request_mutations: [{ append: { header: { key: x-level, value: table } } }] }
    host:
      typed_per_filter_config:
        mutation:
          "@type": $HTTP.header_mutation.v3.HeaderMutationPerRoute
          mutations: { request_mutations: [{ append: { header: { key: x-level, value: host } } }] }
    route:
      typed_per_filter_config:
        mutation:
          "@type": $HTTP.header_mutation.v3.HeaderMutationPerRoute
          mutations: { response_mutations: [{ append: { header: { key: x-level, value: route } } }] }
  requests:
  - shows: ["service: x-level: filter HTTP/1.1", "service: x-level#3", "client: x-level#2: route"]

- name: the router's settings
  # `upstream_log` would have a line for a mirror.
  claims: [attempts]
  settings:
    router:
      dynamic_stats: false
      suppress_envoy_headers: true
      upstream_log:
      - name: upstream
        typed_config:
          "@type": $EXT.access_loggers.file.v3.FileAccessLog
          path: $FOLDER/access.log
          log_format: { text_format_source: { inline_string: "%REQ(x-probe)% upstream %UPSTREAM_HOST% %RESPONSE_CODE%\n" } }
      upstream_http_filters:
      - name: last_change
        typed_config:
          "@type": $HTTP.header_mutation.v3.HeaderMutation
          mutations: { request_mutations: [{ append: { header: { key: x-upstream, value: router } } }] }
      - { name: codec, typed_config: { "@type": $HTTP.upstream_codec.v3.UpstreamCodec } }
  requests:
  - { shows: ["service: x-upstream: router", "KEY upstream 127.0.0.1"], lacks: [x-envoy-upstream-service-time] }

- name: a blocked address
  claims: [address]
  settings:
    manager: { use_remote_address: true }
    filters:
    - name: ip_tagging
      typed_config:
        "@type": $HTTP.ip_tagging.v3.IPTagging
        ip_tags:
        - { ip_tag_name: blocked, ip_list: [{ address_prefix: 127.0.0.66, prefix_len: 32 }] }
        - { ip_tag_name: partner, ip_list: [{ address_prefix: 127.0.0.67, prefix_len: 32 }] }
    routes:
    - match: { prefix: /, headers: [{ name: x-envoy-ip-tags, string_match: { exact: blocked } }] }
      direct_response: { status: 403, body: { inline_string: blocked } }
    - match: { prefix: /, headers: [{ name: x-envoy-ip-tags, string_match: { exact: partner } }] }
      route: { cluster: $NAME-other }
  requests:
  - { source: 127.0.0.66, runs: 0, shows: ["client: status 403", "client: body blocked"] }
  - { source: 127.0.0.67, shows: ["runs on b", "service: x-envoy-ip-tags: partner"] }
  - { headers: { x-envoy-ip-tags: partner }, shows: ["runs on a"] }

- name: a route by the metadata of header_to_metadata
  settings:
    filters:
    - name: to_metadata
      typed_config:
        "@type": $HTTP.header_to_metadata.v3.Config
        request_rules: [{ header: x-plan, remove: true, on_header_present: { metadata_namespace: shop, key: plan } }]
    - name: reroute
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code: { inline_string: "function envoy_on_request(handle) handle:clearRouteCache() end" }
    routes:
    - name: gold
      match: { prefix: /, dynamic_metadata: [{ filter: shop, path: [{ key: plan }], value: { string_match: { exact: gold } } }] }
      route: { cluster: $NAME-other }
  requests:
  - { headers: { x-plan: gold }, shows: ["route=gold"], lacks: [x-plan] }
  - shows: ["route=payments"]

- name: a header that changes after the route is chosen
  claims: [all]
  settings:
    filters:
    - name: swap
      typed_config:
        "@type": $HTTP.header_mutation.v3.HeaderMutation
        mutations:
          request_mutations:
          - remove: x-beta
          - append: { header: { key: x-beta, value: "%REQ(x-later)%" } }
    routes:
    - { name: beta, match: { prefix: /, headers: [{ name: x-beta, present_match: true }] }, route: { cluster: $NAME-other } }
  requests:
  - { headers: { x-beta: "1" }, shows: ["route=beta"], lacks: [x-beta] }
  - { headers: { x-later: "1" }, shows: ["route=payments", "service: x-beta: 1"] }

- name: Lua with headers and strings
  # A log with a filter keeps both its lines if a script may change the status.
  claims: [status]
  settings:
    route: { metadata: { filter_metadata: { lua_headers: { team: checkout } } } }
    filters:
    - name: lua_headers
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code:
          inline_string: |
            function envoy_on_request(handle)
              local headers = handle:headers()
              if headers:get("x-stop") then handle:respond({ [":status"] = "402" }, "stopped") end

              local name = headers:getAtIndex("x-account-id", 0)
              local parts = {
                headers:getNumValues("x-account-id"), name:byte(1), (name:find("l")), (name:gsub("a", "A")), name:len(),
                name:upper():lower(), name:match("ice"), name:rep(2), name:sub(2), name:gmatch(".")(), ("%d"):format(7),
                handle:base64Escape(name), handle:streamInfo():routeName(), handle:metadata():get("team") or "-",
              }
              handle:headers():add("x-lua", table.concat(parts, " "))
              handle:headers():replace("x-has-time", tostring(handle:timestamp() ~= nil and handle:timestampString() ~= ""))
              handle:headers():remove("x-secret")
              handle:streamInfo():dynamicMetadata():set("shop", "seen", true)
              handle:logDebug("seen")

              local _, answer = handle:httpCall("helper", { [":method"] = "GET", [":path"] = "/allow", [":authority"] = "helper" }, "", 30000)
              handle:headers():add("x-allowed", answer)
            end

            function envoy_on_response(handle)
              handle:headers():add("x-lua-status", handle:headers():get(":status"))
            end
  requests:
  - headers: { x-secret: "1" }
    shows: ["x-lua: 1 97 2 Alice 5 alice ice alicealice lice a 7 YWxpY2U= payments checkout", "x-allowed: yes", "x-lua-status: 201"]
    lacks: [x-secret]
  - { headers: { x-stop: "1" }, runs: 0, shows: ["client: status 402"] }

- name: Lua with bodies
  claims: [body]
  settings:
    filters:
    - name: lua_bodies
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code:
          inline_string: |
            local function shout(handle)
              local body = handle:body(true)
              body:setBytes(body:getBytes(0, body:length()):upper())
            end

            function envoy_on_request(handle) shout(handle) end
            function envoy_on_response(handle) shout(handle) end
  requests:
  - shows: ["service: body AMOUNT=1", "client: body PAID"]

- name: Lua with chunks
  claims: [body]
  settings:
    filters:
    - name: lua_chunks
      typed_config:
        "@type": $HTTP.lua.v3.Lua
        default_source_code:
          inline_string: |
            function envoy_on_request(handle)
              for chunk in handle:bodyChunks() do handle:logDebug(chunk:length()) end
              handle:trailers()
            end

            function envoy_on_response(handle)
              for chunk in handle:bodyChunks() do chunk:setBytes(chunk:getBytes(0, chunk:length()):upper()) end
            end
  requests:
  - shows: ["service: body amount=1", "client: body PAID"]
