# The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
{%- if is_detached %}
# run again. `detached`: runs to its end even if the client disconnects. `payments`: all others; after an error
# the outcome is unknown, so they don't run again.
{%- else %}
# run again. `payments`: all others; after an error the outcome is unknown, so they don't run again.
{%- endif %}
# trust_route_retries is true because the retry_policy below is safe. Change them together.
# validate --allow on_failure@rule/atomic
