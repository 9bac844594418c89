{{ timeout }}
{%- if let Some(authority) = authority %}
# A service with TLS answers to the name in its certificate.
host_rewrite_literal: {{ authority }}
append_x_forwarded_host: true
{%- endif %}
{%- if let Some(retries) = retries %}
{{ retries }}
{%- endif %}
