store: { redis: { cluster: redis-link } }
rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: [{ header: x-tenant }, { header: x-account-id }]
