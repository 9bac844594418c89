# Slack's Events API retries for up to a day; url_verification, which has no event_id, passes.
# A forger lacks the app's token, so the handler may answer 200 before it checks the signature.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/slack
# validate --allow on_unknown@rule/slack
# validate --allow body@rule/slack
# validate --allow from@rule/slack
- name: slack
  match: { methods: [POST], path: { prefix: /webhooks/slack } }
  scope: [{ constant: slack }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    from:
      - all: [{ body: /event_id }, { body: /token }]
      - body: /event_id
  missing_key: pass
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 2d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 30s
  on_abandoned: takeover
