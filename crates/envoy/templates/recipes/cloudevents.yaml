# CloudEvents in binary or structured mode; batches pass unprotected. Set record_ttl above your sender's retries.
# The handler must authenticate the sender before it answers 2xx.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/cloudevents
# validate --allow on_unknown@rule/cloudevents
# validate --allow body@rule/cloudevents
# validate --allow from@rule/cloudevents
- name: cloudevents
  match: { methods: [POST], path: { prefix: /webhooks/cloudevents } }
  scope: [{ constant: cloudevents }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    max_length: 1024
    from:
      - all: [{ header: ce-source }, { header: ce-id }]
      - all: [{ body: /source }, { body: /id }]
  missing_key: pass
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 4d
  statuses: { in_flight: 503, body_timeout: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 30s
  on_abandoned: takeover
