store:
  redis: { cluster: idempotency-redis-link, timeout: 2s, key_prefix: "first:" }
execute_cluster: idempotency-execute

rules:
- name: payments
  match: { methods: [POST], path: { prefix: /payments } }
  mode: "enforce"
  scope: [{ header: x-account-id }]
  fingerprint: { authority: host }
  execution: detached
  respond_timeout: 30s
  execute_timeout: 2m
  in_flight: wait
  wait_timeout: 30s
  on_abandoned: retain
