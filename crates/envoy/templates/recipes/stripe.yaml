# Stripe retries for 3 days. The handler must check the signature before it answers 2xx.
# An event can be resent by hand for 30 days. After record_ttl, it then runs again.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/stripe
# validate --allow on_unknown@rule/stripe
# validate --allow body@rule/stripe
- name: stripe
  match: { methods: [POST], path: { prefix: /webhooks/stripe } }
  scope: [{ constant: stripe }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key: { format: any, syntax: lenient, from: [{ body: /id }] }
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 4d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 30s
  on_abandoned: takeover
