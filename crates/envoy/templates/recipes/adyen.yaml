# Adyen's standard webhooks in JSON, retried for 30 days; other formats pass unprotected.
# A report made again under its name, or a dispute's repeated eventCode, counts as a duplicate: send those to a path without a rule.
# The handler must check the signature before it answers 2xx.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/adyen
# validate --allow on_unknown@rule/adyen
# validate --allow body@rule/adyen
# validate --allow from@rule/adyen
- name: adyen
  match: { methods: [POST], path: { prefix: /webhooks/adyen } }
  scope: [{ constant: adyen }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    from:
      - all:
          - { body: /notificationItems/0/NotificationRequestItem/eventCode }
          - { body: /notificationItems/0/NotificationRequestItem/pspReference }
          - { body: /notificationItems/0/NotificationRequestItem/success }
          - { body: /notificationItems/0/NotificationRequestItem/merchantAccountCode }
      - all:
          - { body: /notificationItems/0/NotificationRequestItem/eventCode }
          - { body: /notificationItems/0/NotificationRequestItem/pspReference }
          - { body: /notificationItems/0/NotificationRequestItem/success }
  missing_key: pass
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 31d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # The handler runs to its end even if the sender gives up. After a crash of Envoy, it runs again.
  execution: detached
  execute_timeout: 30s
  on_abandoned: takeover
