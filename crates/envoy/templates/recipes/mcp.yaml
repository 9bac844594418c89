# Calls of the Model Context Protocol whose client adds an Idempotency-Key header. All others run each time:
# the JSON-RPC id is no idempotency key, because clients use the same id for different calls.
- name: mcp
  match: { methods: [POST], path: { exact: /mcp } }
  scope: [{ header: x-account-id }]
  missing_key: pass
  # A retry gets the result under its own id. A tool that asks for input leaves the key to the next round.
  mcp: true
  fingerprint:
    body: { as: value, exclude: [/id, /params/_meta, /params/inputResponses, /params/requestState] }
    # For records that this recipe made in release 0.3.0. Without any, remove it: each entry reads the body again.
    previous:
      - { body: { as: value, exclude: [/params/_meta] } }
      - { body: { as: value, exclude: [/params/_meta] }, authority: host }
  record_ttl: 24h
  # A client sends the call again with a wider token after 403, and in a new session after 404.
  # 503 and 408 are in neither list, because a timeout handler sends them while the tool runs. So they block the key.
  release_statuses: [401, 403, 404, 407, 421, 425, 429, 501]
  replay_statuses: [2xx, 3xx, 400, 402, 405, 406, 409, 410, 412, 413, 415, 422]
  # The server may answer with an event stream, which passes as it arrives and is kept up to its result.
  execution: inline
  event_streams: {}
  # A call that was running when Envoy crashed doesn't run again.
  on_abandoned: retain
  refusals:
    mismatch: { body: { jsonrpc: "2.0", id: "${jsonrpc_id}", error: { code: "${status}", message: "${title}. That request may have run; this one did not.", data: { refusal: "${refusal}" } } } }
    default: { body: { jsonrpc: "2.0", id: "${jsonrpc_id}", error: { code: "${status}", message: "${detail}", data: { refusal: "${refusal}" } } } }
