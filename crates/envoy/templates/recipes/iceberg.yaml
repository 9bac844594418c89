# The Iceberg REST catalogue. Clients send keys only if its GET /v1/config has idempotency-key-lifetime: at most record_ttl.
- name: iceberg
  match: { methods: [POST, DELETE], path: { prefix: /catalog/v1/ } }
  scope: [{ header: x-account-id }]
  key: { format: uuid }
  missing_key: pass
  fingerprint: { body: { as: value } }
  record_ttl: 24h
  # A client that times out gets the response with its retry.
  execution: detached
  execute_timeout: 30s
  on_abandoned: retain
  # The specification runs a retry after a 5xx. A commit that runs twice gets 409 from its own first run, so a catalogue that
  # may have committed must answer with `x-idempotency-control: outcome=fail`.
  # validate --allow on_failure@rule/iceberg
  on_failure: release
  control: { header: x-idempotency-control }
  # A retry with a fresh token runs. Without on_failure: release, take out 408 and 503, which may follow a commit.
  release_statuses: [401, 403, 407, 408, 419, 421, 425, 429, 501, 503]
  # A client reads 409 as "commit failed", and may delete the commit's files. 500 and 503 mean "state unknown".
  statuses: { in_flight: 503, failed: 500, abandoned: 500, response_not_kept: 500 }
  refusals:
    default: { body: { error: { message: "${detail}", type: "${refusal}", code: "${status}" } } }
