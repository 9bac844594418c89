# To check this file, run `idempotency validate`. For a description of every setting, run `idempotency schema`.

# The options of `idempotency run`. File paths are relative to the folder of this file.
run:
  # `upstream` is the address of your service, and `listen` is the address that clients connect to.
  upstream: "http://127.0.0.1:3000"
  listen: "127.0.0.1:10000"
  # The SQLite file for the records, which survive a crash. For several instances, use postgres://USER@HOST/DATABASE.
  store: "records.db"
  # Your service gets each path as the client sent it, and requests that no rule covers have no time limit.
  transparent: true

defaults:
  # How the filter recognizes the caller. Each caller has its own keys. Clients must not be able to forge this value,
  # or they could get another caller's responses. It must also stay the same for a retry, or the retry runs again.
  scope: [{ header: "x-account-id" }]
  # How long a response is stored for retries. After this time, a request with the same key runs again.
  # So make it longer than any client keeps retrying.
  record_ttl: 24h
  # How long a failed request stays blocked, which means that its retries get 424. After this time, a retry runs again.
  # If you raise record_ttl, keep this setting at least as long.
  failed_ttl: 168h
  # With `detached`, a request runs to its end even if the client disconnects, so that the retry gets the response.
  # The filter buffers the whole response, so use `inline` instead if your service streams its responses.
  execution: detached
  # How long a request may run. Set this well above your slowest request, because a request that takes longer is
  # cut off, and its retries get 424.
  execute_timeout: 2m
  # After this time, the client gets 504, which tells it to retry with the same key. The request keeps running.
  respond_timeout: 30s
  # How long a request waits while your service restarts. Raise this if your service starts slowly. Remove it if a load balancer needs a quick 503 to fail over.
  wait_for_service: 10s
  # If the first attempt is still running, a retry waits for its response. After wait_timeout, the retry gets 409.
  in_flight: wait
  wait_timeout: 30s
  # What happens to a retry if Envoy crashed during the first attempt. With `retain`, the retry gets 424.
  # With `takeover`, the retry runs, although your service may already have processed the first attempt.
  on_abandoned: retain
  # A retry must be the same request as the first attempt, or it gets 422. It may arrive on another port.
  # A retry may encode the same JSON, form or upload differently.
  fingerprint: { authority: host, body: { as: value } }
  # Details that a record keeps until its request has completed, so that you can tell which request has failed.
  labels: [method, path, key, caller, error]

# The filter uses the first rule that matches a request. A protected POST or PATCH needs an Idempotency-Key header.
rules:
- name: "default"
  match: { methods: [POST, PATCH] }
# A PUT or DELETE is protected if it has a key, and is forwarded as it is otherwise.
- name: "default.put-delete"
  match: { methods: [PUT, DELETE] }
  missing_key: pass
