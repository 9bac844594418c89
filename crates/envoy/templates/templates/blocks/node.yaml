{%- match self %}
{%- when Self::ForRds -%}
# Required for RDS.
node: { id: idempotency, cluster: idempotency }
{%- when Self::ForEcds -%}
# Required for ECDS.
node: { id: envoy-1, cluster: edge }
{%- when Self::Run { .. } -%}
{% include "run/node.yaml" %}
{%- endmatch %}
