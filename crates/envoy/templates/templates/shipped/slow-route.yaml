{%- match self %}
{%- when Self::PayPal -%}
# PayPal waits for 30 s, and its handler may take longer.
- match: { prefix: "/webhooks/paypal-ipn" }
  route:
    cluster: payments
    timeout: 55s
    {{ Retries::Http|indent(4) }}
{%- when Self::OpenAi -%}
# A model call takes long, and may be silent until it ends.
- match: { path: "/v1/chat/completions" }
  metadata: { filter_metadata: { idempotency: { rule: openai } } }
  route:
    cluster: payments
    timeout: 600s
    idle_timeout: 640s
{%- endmatch %}
