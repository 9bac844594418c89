# These two tell the idempotency filter what the retry guard has seen of all attempts.
- name: idempotency_retry_report
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
    default_source_code:
      inline_string: |
        {{ RetryGuard::REPORT_SCRIPT.trim_end()|indent(8) }}
- name: idempotency_ending
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      response_mutations:
      - append:
          append_action: OVERWRITE_IF_EXISTS_OR_ADD
          header: { key: x-idempotency-ending, value: "%UPSTREAM_WIRE_BYTES_SENT% %RESPONSE_CODE_DETAILS%" }
