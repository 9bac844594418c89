# What `validate` finds in a file that its user has written or edited. row.rs has the format.

# The module
- says: "[stop-iteration]"
  remedy: "set allow_on_headers_stop_iteration: true"
  mistake: [["allow_on_headers_stop_iteration: true", "allow_on_headers_stop_iteration: false"]]
- says: "[fail-open]"
  remedy: "set failure_policy: FAIL_RELOAD"
  mistake: [["failure_policy: FAIL_RELOAD", "failure_policy: FAIL_OPEN"]]
- says: "[failure-policy]"
  remedy: "set failure_policy: FAIL_RELOAD"
  mistake: [["failure_policy: FAIL_RELOAD", "failure_policy: FAIL_CLOSED"]]
- says: "[filter-disabled]"
  remedy: remove `disabled` from the filter
  mistake: [["- name: idempotency\n", "- name: idempotency\n            disabled: true\n"]]
- says: "[module-path]"
  remedy: correct the path
  validate: --require-module
  mistake: [['"a.wasm"', '"b.wasm"']]
- says: "[capabilities]"
  remedy: add them to allowed_capabilities
  file: envoy/least-privilege.yaml
  validate: --allow on_failure
  mistake: [["proxy_get_header_map_pairs: {}, ", ""]]
  mend: [["allowed_capabilities: {", "allowed_capabilities: { proxy_get_header_map_pairs: {},"]]
- says: "[environment]"
  remedy: list STORE_TOKEN in
  given: &service { flags: --store-service 127.0.0.1:7379, plugin: "store: { redis: { cluster: records, service: { token_env: STORE_TOKEN } } }\nexecute_cluster: idempotency-execute" }
  mistake: [["[STORE_TOKEN]", "[TOKEN]"]]
- says: "[config]"
  remedy: execute_timeout
  mistake: [['"execute_timeout"', '"execute_timeuot"']]
- says: "[ambiguous-number]"
  remedy: write the number without a point
  given: { rule: "max_response_body_bytes: 64000" }
  mistake: [["64000", "64.000"]]
- says: "[no-filter]"
  remedy: --into
  file: crates/cli/tests/configuration/into/shop.yaml
  mistake: []

# The chain
- says: "[buffer-limit]"
  remedy: raise per_connection_buffer_limit_bytes above every max_request_body_bytes
  mistake: [["per_connection_buffer_limit_bytes: 2097152", "per_connection_buffer_limit_bytes: 65536"]]
  mend: [["65536", "1048577"]]
- says: "[stream-idle-timeout]"
  remedy: raise stream_idle_timeout above every execute_timeout
  mistake: [["stream_idle_timeout: 130s", "stream_idle_timeout: 30s"]]
  mend: [["stream_idle_timeout: 30s", "stream_idle_timeout: 121s"]]
- says: "[filter-order]"
  remedy: put authentication and authorization before the idempotency filter
  mistake: [["- name: idempotency_once", "- { name: rbac, typed_config: { '@type': $HTTP.rbac.v3.RBAC } }\n          - name: idempotency_once"]]
  then: { filters: "- { name: rbac, typed_config: { '@type': $HTTP.rbac.v3.RBAC } }" }
- says: "[matcher-skips]"
  remedy: --skip-uncovered
  given: { flags: --redis 127.0.0.1:6379 --skip-uncovered }
  mistake: [['"prefix": "/payments"', '"prefix": "/refunds"']]
  then: { covers: "match: { path: { prefix: /refunds } }" }
- says: "[grpc-lua]"
  remedy: put the Lua filter of envoy/grpc.yaml right behind the filter
  given: { protocol: &http2 "http2_protocol_options: {}" }
  mistake: [['"name": "payments",', '"name": "payments", "grpc": "protect",']]
  then: { rule: "grpc: protect" }
- says: "[same-prefix]"
  remedy: give each its own store.redis.key_prefix
  given: { execution: "" }
  mistake:
  - ["- name: idempotency_retry_report", "- { name: second, typed_config: { '@type': $HTTP.wasm.v3.Wasm, config: { root_id: idempotency, vm_config: { vm_id: second, code: { local: { filename: a.wasm } } }, allow_on_headers_stop_iteration: true, failure_policy: FAIL_RELOAD, configuration: { '@type': type.googleapis.com/google.protobuf.StringValue, value: '{\"store\": {\"redis\": {\"timeout\": \"1s\", \"cluster\": \"redis-link\"}}, \"rules\": [{\"name\": \"b\", \"scope\": \"shared\"}]}' } } } }\n          - name: idempotency_retry_report"]
  mend: [['"cluster": "redis-link"}', '"cluster": "redis-link", "key_prefix": "second:"}']]
  is_inline: true
- says: "[route-stale]"
  remedy: &again put an envoy.filters.http.header_mutation without mutations right before the idempotency filter
  file: envoy/embedded.yaml
  validate: --allow on_failure
  mistake:
  - &script ["- name: idempotency\n", "- { name: lua, typed_config: { '@type': $HTTP.lua.v3.Lua, inline_code: 'function envoy_on_request(h) end' } }\n          - name: idempotency\n"]
  - ['- match: { prefix: "/" }', "- match: { prefix: / }\n                metadata: { filter_metadata: { idempotency: { rule: payments } } }"]
  mend: &mutation [["- name: idempotency\n", "- { name: again, typed_config: { '@type': $HTTP.header_mutation.v3.HeaderMutation } }\n          - name: idempotency\n"]]
- says: "[direct-route]"
  remedy: *again
  file: envoy/embedded.yaml
  validate: --allow on_failure --allow direct-caller --allow execute_cluster
  mistake: [*script, ['"execution": "detached"', '"execution": "detached_direct"']]
  mend: *mutation

# The body reader
- says: "[reader-missing]"
  remedy: in front of the filter
  mistake: [['"rules": [', '"body_from": "reader", "rules": [']]
  then: &reader { plugin: "body_from: reader" }
- says: "[reader-unused]"
  remedy: "set body_from: reader in the filter behind it"
  given: *reader
  mistake: [['"body_from": "reader",', '']]
- says: "[reader-between]"
  remedy: in front of the reader
  given: *reader
  mistake: [["- name: idempotency\n", "- { name: authz, typed_config: { '@type': $HTTP.ext_authz.v3.ExtAuthz, http_service: {} } }\n          - name: idempotency\n"]]
  then: { filters: "- { name: authz, typed_config: { '@type': $HTTP.ext_authz.v3.ExtAuthz, http_service: {} } }" }
- says: "[reader-order]"
  remedy: put the reader right before the filter
  mistake:
  - ['"rules": [', '"body_from": "reader", "rules": [']
  - ["- name: idempotency_once", "- { name: reader, typed_config: { '@type': $HTTP.wasm.v3.Wasm, config: { root_id: idempotency, vm_config: { vm_id: second, code: { local: { filename: a.wasm } } }, configuration: { '@type': type.googleapis.com/google.protobuf.StringValue, value: '{\"role\": \"body_reader\"}' } } } }\n          - name: idempotency_once"]
  then: *reader
- says: "[reader-selection]"
  remedy: let the reader select the same workloads and routes as the filter
  given: *reader
  mistake: [["domains: [\"*\"]", "domains: [\"*\"]\n              typed_per_filter_config: { idempotency-reader: { '@type': type.googleapis.com/envoy.config.route.v3.FilterConfig, disabled: true } }"]]

# Retries
- says: "[route-retries]"
  remedy: "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set trust_route_retries: true"
  file: envoy/embedded.yaml
  validate: --allow on_failure
  mistake: [["retry_on: connect-failure,refused-stream,reset-before-request", "retry_on: 5xx"], ['"trust_route_retries": true', '"trust_route_retries": false']]
  mend: [["retry_on: 5xx", "retry_on: connect-failure,refused-stream,reset-before-request"], ['"trust_route_retries": false', '"trust_route_retries": true']]
- says: "[trust-route-retries]"
  remedy: "set trust_route_retries: true"
  file: envoy/embedded.yaml
  validate: --allow on_failure
  mistake: [['"trust_route_retries": true', '"trust_route_retries": false']]
  mend: [['"trust_route_retries": false', '"trust_route_retries": true']]
- says: "[route-retries]"
  remedy: take per_try_timeout out of covered routes
  given: { action: "retry_policy: { retry_on: 5xx }" }
  mistake: [["retry_on: 5xx", "retry_on: 5xx, per_try_timeout: 1s"]]
- says: "[hedging]"
  remedy: take hedge_policy out of covered routes
  mistake: [["domains: [\"*\"]", "domains: [\"*\"]\n              hedge_policy: { hedge_on_per_try_timeout: true }"]]
- says: "[refused-streams]"
  remedy: "give the route metadata: { filter_metadata: { idempotency_retry_guard: { only_safe_resets: true } } }"
  given: { protocol: *http2, execution: "" }
  mistake: [["domains: [\"*\"]", "domains: [\"*\"]\n              retry_policy: { retry_on: refused-stream }"]]
  mend: [['guarded: ""', 'guarded: "", only_safe_resets: true']]
  is_inline: true

# The execution listener
- says: "[execute-circuit-breakers]"
  remedy: raise max_connections, max_pending_requests and max_requests
  mistake: [["thresholds:\n      - { max", "per_host_thresholds:\n      - { max"]]
- says: "[execute-cluster]"
  remedy: print it with `idempotency envoy-snippet`
  mistake: [['"execute_cluster": "idempotency-execute"', '"execute_cluster": "nobody"']]
- says: "[execute-context]"
  remedy: generate the file again with `idempotency envoy-snippet --into`
  mistake: [["- { name: other,", "  lb_subset_config: { fallback_policy: ANY_ENDPOINT }\n  - { name: other,"]]
  then: { cluster: "lb_subset_config: { fallback_policy: ANY_ENDPOINT }" }
  is_inline: true
- says: "[execute-context]"
  remedy: "set forward_client_cert_details: ALWAYS_FORWARD_ONLY there"
  given: { manager: "forward_client_cert_details: SANITIZE_SET" }
  mistake: [[ALWAYS_FORWARD_ONLY, SANITIZE]]
- says: "[execute-filters]"
  remedy: put it in front of the idempotency filter
  mistake: [["- name: idempotency_once", "- { name: envoy.filters.http.buffer }\n          - name: idempotency_once"]]
  then: { filters: "- { name: envoy.filters.http.buffer }" }
- says: "[execute-http2]"
  remedy: generate the execution listener and its cluster again
  mistake: [["max_requests_per_connection: 1, max_headers_count", "max_headers_count"]]
- says: "[execute-listener]"
  remedy: print it with `idempotency envoy-snippet`
  mistake: [["server_listener_name: idempotency_execute", "server_listener_name: nobody"]]
- says: "[execute-loop]"
  remedy: remove it there
  mistake: [["- name: idempotency_attempts", "- { name: second, typed_config: { '@type': $HTTP.wasm.v3.Wasm, config: { root_id: idempotency, vm_config: { vm_id: second, code: { local: { filename: a.wasm } } }, configuration: { '@type': type.googleapis.com/google.protobuf.StringValue, value: '{\"store\": {\"shared_data\": {}}, \"rules\": [{\"name\": \"b\", \"scope\": \"shared\"}]}' } } } }\n          - name: idempotency_attempts"]]
- says: "[execute-report]"
  remedy: begin the chain with execution_report
  mistake: [["key: x-idempotency-execution-attempts", "key: x-attempts"]]
- says: "[execute-retries]"
  remedy: remove it
  mistake: [["explicit_http_config: { http_protocol_options: { enable_trailers: true } }", "explicit_http_config: { http_protocol_options: { enable_trailers: true } }\n        retry_policy: { retry_on: reset }"]]
- says: "[execute-routes]"
  remedy: make the change in your original file
  mistake: [["cluster: shop", "cluster: other"]]
  then: { target: "cluster: other" }
- says: "[execute-timeout]"
  remedy: raise execute_timeout above it
  mistake: [["timeout: 119.9s", "timeout: 125s"]]
  mend: [['"execute_timeout": "2m"', '"execute_timeout": "126s"']]
- says: "[internal-listener]"
  remedy: add it to bootstrap_extensions
  mistake: [[envoy.extensions.bootstrap.internal_listener.v3.InternalListener, example.Other]]

# The native module
- says: "[execute-socket]"
  remedy: give the execution listener and this cluster the address of a socket
  given: &native { flags: --host native, plugin: "store: { redis: { url: 'redis://127.0.0.1:6379' } }\nexecute_cluster: idempotency-execute" }
  mistake: [["              pipe: {", "              envoy_internal_address: { server_listener_name: idempotency_execute,"]]
- says: "[remote-module]"
  remedy: give Envoy the module as a file
  given: *native
  mistake: [["local: { filename:", "remote: { sha256:"]]
- says: "[redis-url]"
  remedy: give store.redis.url
  given: *native
  mistake: [['"url": "redis://127.0.0.1:6379"', '"cluster": "redis"']]

# The way to the store
- says: "[link-drained]"
  remedy: "set traffic_direction: INBOUND only on the listeners that clients use"
  mistake: [["- name: idempotency_redis_proxy\n", "- name: idempotency_redis_proxy\n    traffic_direction: INBOUND\n"]]
- says: "[redis-cluster]"
  remedy: name the cluster whose endpoint is an envoy_internal_address
  mistake: [['"cluster": "redis-link"', '"cluster": "idempotency-redis"']]
- says: "[redis-failover]"
  remedy: "set max_buffer_size_before_flush: 128 and buffer_flush_timeout: 60s"
  mistake: [["before_flush: 128", "before_flush: 0"]]
- says: "[redis-link-framing]"
  remedy: take http_filters from the cluster redis-link
  mistake: [['inline_bytes: "AGFz', 'inline_bytes: "BGFz']]
- says: "[redis-link-listener]"
  remedy: print its parts with `idempotency envoy-snippet`
  mistake: [["server_listener_name: idempotency_redis_proxy", "server_listener_name: nobody"]]
- says: "[redis-link-tcp]"
  remedy: take upstream_config from the cluster redis-link
  mistake: [[tcp.v3.TcpConnectionPoolProto, http.v3.HttpConnectionPoolProto]]
- says: "[redis-op-timeout]"
  remedy: lower op_timeout
  mistake: [["op_timeout: 0.4s", "op_timeout: 9s"]]
- says: "[redis-password]"
  remedy: write it with printf %s
  given: { flags: --redis 127.0.0.1:6379 --password-file password.txt, password.txt: "secret\n" }
  then: { password.txt: secret }
- says: "[redis-socket]"
  remedy: use a socket with a path and the mode 0600
  mistake: [["envoy_internal_address: { server_listener_name: idempotency_redis_proxy }", "pipe: { path: '@redis' }"]]
  mend: [["'@redis'", "redis.sock, mode: 384"]]
- says: "[redis-upstream]"
  remedy: set prefix_routes.catch_all_route.cluster
  mistake: [["catch_all_route: { cluster: idempotency-redis }", "routes: []"]]
- says: "[store-service-http2]"
  remedy: "set explicit_http_config: { http2_protocol_options: {} }"
  given: *service
  mistake: [["http2_protocol_options:", "http_protocol_options:"]]
