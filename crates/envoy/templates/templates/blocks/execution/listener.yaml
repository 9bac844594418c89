name: {{ name }}
{%- if address.is_internal() %}
internal_listener: {}
{%- else %}
# A socket that only Envoy's user can open. Envoy sends detached requests of a native module from its main thread, which can't reach
# internal listeners.
address:
  {{ self.endpoint() }}
# Each running request has a connection here, which must not be refused for the clients' sake.
ignore_global_conn_limit: true
{%- endif %}
# The main listener has admitted the request. To shed it here would block its key.
bypass_overload_manager: true
{%- if !vouched.is_empty() %}
metadata: { filter_metadata: { {{ Pinning::NAMESPACE }}: { {{ Pinning::VOUCHED }}: {{ self.vouched_list() }} } } }
{%- endif %}
# The filter has limited the size of a body. A retry or a transcoder needs all of it in the buffer.
per_connection_buffer_limit_bytes: 268435456
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: {{ name }}
      # The main listener has set the request id and the forwarding headers.
      generate_request_id: false
      forward_client_cert_details: ALWAYS_FORWARD_ONLY
      # The main listener decides what the client gets as `server`.
      server_header_transformation: PASS_THROUGH
      # Keep it above every execute_timeout, as in the main listener.
      stream_idle_timeout: {{ idle_timeout }}
      # It accepts all that the main listener has accepted, with the headers that filters have added since.
      max_request_headers_kb: 8192
      common_http_protocol_options: { max_headers_count: 10000{% if keeps_connections %}, idle_timeout: 0s{% endif %} }
      http_protocol_options: { enable_trailers: true{% if has_custom_methods %}, allow_custom_methods: true{% endif %} }
      # A truncated response shows when its connection closes.
      delayed_close_timeout: 0s
      {%- if is_pinned %}
      # A request has its client's address again. It counts as internal, so that Envoy removes no header a second time.
      original_ip_detection_extensions:
      - name: client_address
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.http.original_ip_detection.custom_header.v3.CustomHeaderConfig
          header_name: {{ Pinning::CLIENT_HEADER }}
          allow_extension_to_set_address_as_trusted: true
      internal_address_config:
        cidr_ranges: [{ address_prefix: 0.0.0.0, prefix_len: 0 }, { address_prefix: "::", prefix_len: 0 }]
      # Envoy derives :scheme from x-forwarded-proto here. execution_report puts that header back.
      early_header_mutation_extensions:
      - name: client_scheme
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
          mutations:
          - remove: {{ Pinning::PROTO_HEADER }}
          - append: { header: { key: {{ Pinning::PROTO_HEADER }}, value: "%REQ(x-forwarded-proto)%" } }
          - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-forwarded-proto, value: "%REQ({{ Pinning::SCHEME_HEADER }})%" } }
      {%- endif %}
      {%- if !matches!(self.log_format, LogFormat::Off) %}
      access_log:
      - name: envoy.access_loggers.stdout
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
          log_format:
            {%- if let LogFormat::Text = log_format %}
            text_format_source:
              inline_string: "[%START_TIME%] execution %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %UPSTREAM_HOST%\n"
            {%- else %}
            json_format:
              {% filter indent(14) %}{% include "run/access-log-execution.yaml" %}{% endfilter %}
            {%- endif %}
      {%- endif %}
      http_filters:
      # Tells the filter how the execution ended. It stands first, so that it sees every response, and removes what
      # the service sends under these names. The filter removes the headers again.
      - name: execution_report
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
          mutations:
            request_mutations:
            - remove: x-envoy-internal
            {%- if is_pinned %}
            - append: { header: { key: x-envoy-internal, value: "%REQ({{ Pinning::INTERNAL_HEADER }})%" } }
            - remove: x-forwarded-proto
            - append: { header: { key: x-forwarded-proto, value: "%REQ({{ Pinning::PROTO_HEADER }})%" } }
            - remove: {{ Pinning::PROTO_HEADER }}
            # That of the hop. The router sets its own.
            - remove: x-envoy-expected-rq-timeout-ms
            {%- endif %}
            {%- if is_traced %}
            {%- for header in Tracing::HEADERS %}
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: {{ header }}, value: "%REQ({{ Tracing::CARRIER_PREFIX }}{{ header }})%" } }
            - remove: {{ Tracing::CARRIER_PREFIX }}{{ header }}
            {%- endfor %}
            {%- endif %}
            response_mutations:
            # With a length, HTTP/1.1 can't carry trailers. The client gets the length of the body.
            - remove: content-length
            - remove: x-idempotency-execution-details
            - remove: x-idempotency-execution-attempts
            - remove: x-idempotency-execution-redirected
            - remove: x-idempotency-execution-server
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-details, value: "%RESPONSE_CODE_DETAILS%" } }
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-attempts, value: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%" } }
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-redirected, value: "%FILTER_STATE(num_internal_redirects:PLAIN)%" } }
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-server, value: "%RESP(server)%" } }
            {%- if has_retry_guard %}
            # What the retry guard knows of all attempts replaces what Envoy says of the last one.
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-details, value: "%DYNAMIC_METADATA(idempotency_retry_guard:details)%" } }
            {%- endif %}
            {%- if has_retry_guard || is_pinned %}
            - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-idempotency-execution-attempts, value: "%DYNAMIC_METADATA(idempotency_retry_guard:attempts)%" } }
            {%- endif %}
            {%- if is_pinned && !has_retry_guard %}
            - append: { header: { key: x-idempotency-execution-attempts, value: "bytes=%UPSTREAM_WIRE_BYTES_SENT%" } }
            {%- endif %}
            # How long the service took, without the wait for a connection. A slow 503 or 408 may follow a charge.
            - append: { header: { key: x-idempotency-execution-attempts, value: "ms=%COMMON_DURATION(US_TX_END:US_RX_BEG:ms)% %COMMON_DURATION(US_TX_END:US_RX_END:ms)%" } }
            # What the route has rewritten, so that the filter recognizes a second filter's refusal of this request.
            - append: { header: { key: x-idempotency-execution-attempts, value: "target=%REQ(:AUTHORITY):255% %REQ(:PATH):1024%" } }
      # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
      {%- if has_retry_guard %}
      {{ RetryGuard::claimed_filter()|indent(6) }}
      {{ RetryGuard::report_filters()|indent(6) }}
      {%- else if is_pinned %}
      - {{ GuardFilter::SafeRetries|indent(8) }}
      {%- endif %}
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          {%- if has_retry_guard %}
          upstream_http_filters:
          {{ RetryGuard::upstream_filters()|indent(10) }}
          - {{ RetryGuard::codec()|indent(12) }}
          {%- endif %}
      {{ routes|indent(6) }}
