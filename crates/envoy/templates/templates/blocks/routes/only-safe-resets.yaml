# Lets the retry guard of an execution listener send a refused stream again. Remove it if you add 5xx, gateway-error or reset.
metadata: { filter_metadata: { idempotency_retry_guard: { only_safe_resets: true } } }
