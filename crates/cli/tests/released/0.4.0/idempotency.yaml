# Check this file with `idempotency validate`. `idempotency schema` describes every setting.

# The options of `idempotency run`. Paths are relative to this file.
run:
  # The service, and the address for its clients.
  upstream: "http://127.0.0.1:3000"
  listen: "127.0.0.1:10000"
  # The records, which survive a crash. For several instances, take postgres://USER@HOST/DATABASE.
  store: "records.db"
  # Paths arrive as they were sent, and requests that no rule covers have no time limit.
  transparent: true

defaults:
  # Who the caller is: each has keys of its own. Clients must not be able to pose as another caller.
  scope: [{ header: "x-account-id" }]
  # How long a retry gets the stored response.
  record_ttl: 24h
  # A request runs to its end even if its client gives up, so that the retry gets the response.
  # The response is buffered: a service that streams needs `inline`.
  execution: detached
  execute_timeout: 2m
  # After this time the client gets 504, which tells it to retry with the same key, and the request goes on.
  respond_timeout: 30s
  # A retry waits while the first attempt is running.
  in_flight: wait
  wait_timeout: 30s
  # After a crash of Envoy, `takeover` runs an unfinished request again, and `retain` answers 424.
  on_abandoned: retain
  # A retry may arrive on another port, and may write the same JSON, form or upload in another way.
  fingerprint: { authority: host, body: { as: value } }
  # Stored until a request has completed, so that you can tell which one has failed.
  labels: [method, path, key, caller, error]

# The first rule that matches applies. Its requests need an Idempotency-Key header.
rules:
- name: default
  match: { methods: [POST, PATCH] }
