{% include "shipped/plugin/for-payments-notes.yaml" %}
{%- if is_embedded %}
# max_records / record_ttl is 10 new keys per second. The store grows up to max_bytes.
{%- else %}
# labels: stored until a request has completed, so that you can tell which one has failed.
{%- endif %}
# The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
# run again. `payments`: all others; after an error the outcome is unknown, so they don't run again.
{%- if has_inline_rule %}
# `streams`: responses pass as they arrive. A client that disconnects cancels its request, and its retry gets 424.
{%- endif %}
# trust_route_retries is true because the retry_policy below is safe. Change them together.
# validate --allow on_failure@rule/atomic
