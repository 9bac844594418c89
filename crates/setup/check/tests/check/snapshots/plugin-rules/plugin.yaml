store: { redis: { cluster: redis-link } }
rules:
- name: payments
  match: { path: { prefix: /payments } }
  scope: [{ header: x-tenant }, { header: x-account-id }]
- name: refunds
  match: { path: { prefix: /payments/refunds } }
  scope: [{ header: x-account-id }]
- name: orders
  match: { methods: [PSOT], path: { exact: "/orders/{id}" } }
  scope: [{ header: x-account-id }]
