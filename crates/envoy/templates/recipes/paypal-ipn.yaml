# PayPal's IPN retries for 4 days. Each status of a transaction is an event, and some events have no transaction.
# A forger lacks verify_sign, so the handler may answer 200 before it asks PayPal. A resent message with a new verify_sign runs again.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/paypal-ipn
# validate --allow on_unknown@rule/paypal-ipn
# validate --allow body@rule/paypal-ipn
# validate --allow from@rule/paypal-ipn
- name: paypal-ipn
  match: { methods: [POST], path: { prefix: /webhooks/paypal-ipn } }
  scope: [{ constant: paypal-ipn }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    from:
      - all: [{ form: txn_id }, { form: payment_status }, { form: verify_sign }]
      - all: [{ form: txn_id }, { form: verify_sign }]
      - form: verify_sign
      - all: [{ form: txn_id }, { form: payment_status }]
      - form: txn_id
  missing_key: pass
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 5d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 60s
  on_abandoned: takeover
