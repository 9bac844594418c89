# Shopify retries for 4 hours. The handler must check the signature before it answers 2xx.
# The subscriptions of one event share x-shopify-event-id, so that is not the key.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/shopify
# validate --allow on_unknown@rule/shopify
# validate --allow body@rule/shopify
# validate --allow max_request_body_bytes@rule/shopify
- name: shopify
  match: { methods: [POST], path: { prefix: /webhooks/shopify } }
  scope: [{ constant: shopify }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  # No event has the last source. With a source in the body, a detached rule may ignore the body, which a redelivery can change.
  key: { format: any, syntax: lenient, from: [{ header: x-shopify-webhook-id }, { header: shopify-webhook-id }, { body: /idempotency-webhook-id }] }
  max_request_body_bytes: 16MiB
  body_deadline: 30s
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
