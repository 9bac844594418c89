store:
  {%- match store %}
  {%- when MeshStore::Embedded %}
  shared_data: { max_records: 131072, max_bytes: 134217728 }
  {%- when MeshStore::Link(_) %}
  redis: { cluster: idempotency-redis-link, timeout: 250ms, key_prefix: "idem:", format: compact }
  {%- when MeshStore::Webdis %}
  redis:
    # The cluster that Envoy Gateway makes of the backend. The filter also writes between requests, where no route resolves an alias.
    cluster: envoyextensionpolicy/default/idempotency/backend/records/gateway/default/eg/0
    gateway: { dialect: webdis, authority: webdis }
    timeout: 250ms
    format: compact
  {%- when MeshStore::Url %}
  redis: { url: "rediss://idempotency@redis.idempotency.svc.cluster.local:6379", password_env: REDIS_PASSWORD, key_prefix: "idem:", format: compact }
  {%- endmatch %}
defaults:
  scope: [ { header: x-account-id } ]
  {%- if store.keeps_labels() %}
  # Stored until a request has completed, so that you can tell which one has failed.
  labels: [ method, path, key ]
  {%- endif %}
  lock_ttl: 60s
  # The retry of a request that a stopping pod cut off gets 424, and doesn't run again.
  on_abandoned: retain
  record_ttl: 24h
  replay_statuses: [ 2xx, 3xx, 400, 402, 403, 404, 405, 409, 410, 412, 413, 415, 422 ]
  # Without 408 and 503, which a proxy behind the filter may send for a request that ran. The service's own then block the key, too.
  release_statuses: [ 401, 407, 421, 425, 429, 501 ]
rules:
- name: payments
  {%- if names_hosts %}
  # Every host of the route: requests for another one run unprotected.
  match: { hosts: [ payments.example.com ], methods: [ POST, PATCH ], path: { prefix: /payments } }
  {%- else %}
  match: { methods: [ POST, PATCH ], path: { prefix: /payments } }
  {%- endif %}
