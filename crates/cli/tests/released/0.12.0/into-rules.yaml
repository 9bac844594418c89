store:
  shared_data: { max_records: 1152000, max_bytes: 1751121920 }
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
