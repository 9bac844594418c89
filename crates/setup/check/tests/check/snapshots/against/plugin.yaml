store: { redis: { cluster: redis-link, key_prefix: "pay:" } }
rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: [{ header: x-account-id }, { header: x-tenant }]
