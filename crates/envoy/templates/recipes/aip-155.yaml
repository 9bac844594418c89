# APIs that follow Google's AIP-155 (request_id), with the errors of AIP-193.
- name: aip-155
  match: { methods: [POST, PATCH, DELETE], path: { prefix: /v1/ } }
  scope: [{ header: x-account-id }]
  # The key may be in the body, so requests without one are held until their body is complete too.
  # validate --allow from@rule/aip-155
  key: { format: uuid, from: [{ query: request_id }, { query: requestId }, { body: /request_id }, { body: /requestId }] }
  missing_key: pass
  fingerprint: { body: { as: value } }
  record_ttl: 24h
  # A client that times out gets the response with its retry.
  execution: detached
  execute_timeout: 30s
  on_abandoned: retain
  # Clients retry only UNAVAILABLE (AIP-194).
  statuses: { in_flight: 503, mismatch: 400, failed: 500, abandoned: 500 }
  refusals:
    in_flight: &unavailable { body: { error: { code: "${status}", message: "${detail}", status: UNAVAILABLE } } }
    store_unavailable: *unavailable
    store_full: *unavailable
    execution_unavailable: *unavailable
    failed: &unknown { body: { error: { code: "${status}", message: "${detail}", status: UNKNOWN } } }
    abandoned: *unknown
    response_not_kept: { body: { error: { code: "${status}", message: "${detail}", status: ALREADY_EXISTS } } }
    over_share: { body: { error: { code: "${status}", message: "${detail}", status: RESOURCE_EXHAUSTED } } }
    default: { body: { error: { code: "${status}", message: "${detail}", status: INVALID_ARGUMENT } } }
