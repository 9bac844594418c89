# The plugin configuration of the mesh resources that take it as YAML.
--- # plugin
store:
  {{store}}
defaults:
  scope: [ { header: x-account-id } ]
  lock_ttl: 60s
  # The retry of a request that a stopping pod cut off gets 424, and doesn't run again.
  on_abandoned: retain
  record_ttl: 24h
  replay_statuses: [ 2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422 ]
  # Without 408 and 503, which a proxy behind the filter may send for a request that ran. The service's own then block the key, too.
  release_statuses: [ 401, 407, 421, 425, 429, 501 ]
rules:
- name: payments
  {{match}}
--- # match
match: { methods: [ POST, PATCH ], path: { prefix: /payments } }
--- # store
shared_data: { max_records: 131072, max_bytes: 134217728 }
