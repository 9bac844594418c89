# GitHub never retries by itself, so a duplicate waits: redeliver what failed within 3 days.
# The handler must check the signature before it answers 2xx.
# After a time-out, a lost connection or an answer other than 2xx, the handler may run twice for one event.
# validate --allow on_failure@rule/github
# validate --allow on_unknown@rule/github
# validate --allow body@rule/github
- name: github
  match: { methods: [POST], path: { prefix: /webhooks/github } }
  scope: [{ constant: github }, { property: [request, host] }, { property: [request, path] }]
  max_scope_length: 4096
  key:
    format: any
    syntax: lenient
    from:
      - all: [{ header: x-github-delivery }, { header: x-github-hook-id }]
      - header: x-github-delivery
  max_request_body_bytes: unlimited
  body_deadline: 30s
  in_flight: wait
  wait_timeout: 8s
  fingerprint: { body: false }
  replay_statuses: [2xx]
  on_failure: release
  on_unknown: release
  record_ttl: 4d
  statuses: { in_flight: 503, response_not_kept: 200 }
  # An event can be larger than 16 MiB, and such a body can only pass inline. After a crash of Envoy, the handler runs again.
  execution: inline
  on_abandoned: takeover
