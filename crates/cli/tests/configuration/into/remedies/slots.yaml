# What each slot has unless a row says otherwise. With these, neither command has a warning.
flags: --redis 127.0.0.1:6379

root: ""
direction: "traffic_direction: INBOUND"
address: "address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }"
paths: |
  normalize_path: true
  merge_slashes: true
  path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
manager: ""
table: ""
host: ""
routes: ""
match: "match: { prefix: / }"
route: ""
target: "cluster: shop"
action: ""
filters: ""
router: "- { name: router, typed_config: { '@type': $HTTP.router.v3.Router } }"
listeners: ""
protocol: "common_http_protocol_options: { idle_timeout: 4s }"
cluster: ""
clusters: ""

plugin: ""
rules: ""
covers: "match: { path: { prefix: /payments } }"
scope: "scope: shared"
execution: |
  execution: detached
  execute_timeout: 2m
rule: ""
