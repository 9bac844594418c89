# The next command creates the two clusters that are named here.
store:
  redis: { cluster: redis-link, format: compact, timeout: 1s, max_records: 1000000, max_bytes: 350000000 }
execute_cluster: idempotency-execute

rules:
- name: payments
  match: { methods: [POST, PATCH], path: { prefix: /payments } }
  scope: [{ header: x-account-id }]
  fingerprint: { authority: host }
  execution: detached
  respond_timeout: 30s
  execute_timeout: 2m
  in_flight: wait
  wait_timeout: 30s
  on_abandoned: retain
  failed_ttl: 7d
  labels: [method, path, key]
  mode: enforce
