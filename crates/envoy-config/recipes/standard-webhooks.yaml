# Standard Webhooks are retried for 75.6 hours. The handler must check the signature before it answers 2xx.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/standard-webhooks
# validate --allow on_unknown@rule/standard-webhooks
# validate --allow body@rule/standard-webhooks
- name: standard-webhooks
  match: { methods: [POST], path: { prefix: /webhooks/standard } }
  scope: [{ constant: standard }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key: { format: any, syntax: lenient, from: [{ header: webhook-id }, { header: svix-id }] }
  max_request_body_bytes: unlimited
  body_deadline: 30s
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 4d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # A body of any size can only pass inline. After a crash of Envoy, the handler runs again.
  execution: inline
  on_abandoned: takeover
