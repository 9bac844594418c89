name: {{ name }}
{%- if address.is_internal() %}
internal_listener: {}
{%- else %}
# A socket that only Envoy's user can open. Envoy sends detached requests of a native module from its main thread, which can't reach
# internal listeners.
address:
  {{ self.endpoint() }}
{%- endif %}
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
      # The main listener has checked the number of headers, and the filter adds a few.
      common_http_protocol_options: { max_headers_count: 1000 }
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
            response_mutations:
            - remove: x-idempotency-execution-details
            - remove: x-idempotency-execution-attempts
            - remove: x-idempotency-execution-redirected
            - remove: x-idempotency-execution-server
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-details, value: "%RESPONSE_CODE_DETAILS%" }
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-attempts, value: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%" }
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-redirected, value: "%REQ(x-envoy-original-url)%" }
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-server, value: "%RESP(server)%" }
      # The filters that are behind the idempotency filter in the main listener follow here, but never that filter itself.
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
      {{ routes|indent(6) }}
