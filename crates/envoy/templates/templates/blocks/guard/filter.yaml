{%- match self %}
{%- when Self::ReportScript -%}
name: idempotency_retry_report
# This and the next one tell the idempotency filter what the retry guard has seen of all attempts.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
  default_source_code:
    inline_string: |
      {{ RetryGuard::REPORT_SCRIPT.trim_end()|indent(6) }}
{%- when Self::Ending -%}
name: idempotency_ending
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    response_mutations:
    - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-ending, value: "{{ RetryGuard::ENDING }}" } }
{%- when Self::BytesSent -%}
name: idempotency_bytes_sent
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-sent, value: "%UPSTREAM_WIRE_BYTES_SENT%" } }
{%- when Self::GuardScript -%}
name: idempotency_retry_guard
# Once a byte of a claimed request has been sent, the router can't send it again. See docs/reference/execution.md#the-retry-guard.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
  default_source_code:
    inline_string: |
      {{ RetryGuard::GUARD_SCRIPT.trim_end()|indent(6) }}
{%- when Self::SingleAttempt -%}
name: idempotency_once
# The rare claimed request that can't be detached gets no retry. The router takes this header over any policy, and removes it.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-envoy-max-retries, value: "0" } }
{%- when Self::SafeRetries -%}
name: idempotency_attempts
# The routes below retry only what has not run, so only the last attempt counts.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.set_metadata.v3.Config
  metadata: [{ metadata_namespace: idempotency_retry_guard, value: { attempts: "1" } }]
{%- endmatch %}
