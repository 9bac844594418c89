# The retry guard: once a byte of a claimed request has been sent, the router can't send it again. See
# docs/reference/execution.md#the-retry-guard.
- name: idempotency_bytes_sent
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      request_mutations:
      - append:
          append_action: OVERWRITE_IF_EXISTS_OR_ADD
          header: { key: x-idempotency-sent, value: "%UPSTREAM_WIRE_BYTES_SENT%" }
- name: idempotency_retry_guard
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
    default_source_code:
      inline_string: |
        {{ RetryGuard::GUARD_SCRIPT.trim_end()|indent(8) }}
