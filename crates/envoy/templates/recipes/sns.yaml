# Amazon SNS retries only 5xx and 429, by default for a minute: hence the statuses and the short lease.
# The handler must check the signature before it answers 2xx.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/sns
# validate --allow on_unknown@rule/sns
# validate --allow body@rule/sns
# validate --allow from@rule/sns
- name: sns
  match: { methods: [POST], path: { prefix: /webhooks/sns } }
  scope: [{ constant: sns }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    from:
      - all: [{ header: x-amz-sns-message-id }, { header: x-amz-sns-subscription-arn }]
      - header: x-amz-sns-message-id
      - body: /MessageId
  missing_key: pass
  lock_ttl: 15s
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 1d
  statuses: { in_flight: 503, body_timeout: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 30s
  on_abandoned: takeover
