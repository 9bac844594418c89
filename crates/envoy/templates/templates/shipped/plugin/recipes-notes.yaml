# trust_route_retries is true because the retry_policy below is safe. Change them together.
{%- if !allowances.is_empty() %}
{{ allowances }}
{%- endif %}
