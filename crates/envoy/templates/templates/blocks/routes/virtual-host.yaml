- name: payments
  domains: ["*"]
  routes:
  {%- if has_grpc %}
  - match: { prefix: "/", grpc: {} }
    {%- if action.retries.is_some() %}
    {% filter indent(4) %}{% include "blocks/routes/only-safe-resets.yaml" %}{% endfilter %}
    {%- endif %}
    route:
      cluster: payments-grpc
      {{ action|indent(6) }}
  {%- endif %}
  {%- if let Some(slow_route) = slow_route %}
  {{ slow_route|indent(2) }}
  {%- endif %}
  - match: { prefix: "/" }
    {%- if let Some(Retries::Grpc) = action.retries %}
    {% filter indent(4) %}{% include "blocks/routes/only-safe-resets.yaml" %}{% endfilter %}
    {%- else if slow_route.is_none() %}
    # A route can choose its rule, or turn the filter off. Behind other filters, see "A changed route" in docs/reference/limits.md.
    #   metadata: { filter_metadata: { idempotency: { rule: payments } } }      or { off: true }
    {%- endif %}
    route:
      cluster: payments
      {{ action|indent(6) }}
