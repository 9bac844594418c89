# Labels for the counters of `"metrics": { "per_rule": true }`: merge this into Envoy's bootstrap. Prometheus then shows
# wasmcustom.idempotency.by_rule.executed.payments as idempotency_by_rule{outcome="executed",rule="payments"}.
stats_config:
  stats_tags:
  - { tag_name: outcome, regex: '\.idempotency\.by_rule(\.([a-z_]+))\.' }
  - { tag_name: rule, regex: '\.idempotency\.by_rule\.[a-z_]+(\.(.+))$' }
