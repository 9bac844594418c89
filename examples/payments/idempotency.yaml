run:
  upstream: "http://127.0.0.1:8080"
  listen: "127.0.0.1:10000"
  store: "records.db"

rules:
- name: payments
  match: { methods: [POST], path: { exact: "/payments" } }
  scope: [{ header: "x-account-id" }]
  execution: detached
  # Short, so that you needn't wait. Give a real service more time.
  respond_timeout: 1s
  execute_timeout: 3s
  on_abandoned: retain
  failed_ttl: 168h
  labels: [key, caller, error, { name: order, from: { body: "/order" } }]
