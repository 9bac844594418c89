name: ingress
# The drain before a stop closes only this listener, so that running requests can finish and be recorded:
# docs/operate/upgrade.md#restart-without-losing-requests
traffic_direction: INBOUND
address:
  {{ address }}
# The filter buffers the whole request body. Keep this above every max_request_body_bytes; otherwise Envoy
# answers 413 first.
per_connection_buffer_limit_bytes: {{ buffer_limit }}
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: ingress
      # With normalized paths a retry has the fingerprint of its first attempt, and no spelling of a path
      # leads to another route.
      normalize_path: true
      merge_slashes: true
      path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
      # Removes the x-envoy-* headers that clients send. Some of them ask for retries.
      use_remote_address: true
      {%- if let Some(http2_window) = http2_window %}
      # Over HTTP/2 this limits the buffer of a request.
      http2_protocol_options: { initial_stream_window_size: {{ http2_window }} }
      {%- endif %}
      {%- match longest_idle %}
      {%- when LongestIdle::Route %}
      # Ends requests that hang, such as those of a crashed Wasm VM. Keep it above the route's timeout.
      {%- when LongestIdle::Detached %}
      # Ends requests that hang, such as those of a crashed Wasm VM. Keep it above the route's timeout and above every
      # execute_timeout: a detached request is idle here until its response arrives.
      {%- when LongestIdle::Direct %}
      # Ends requests that hang, such as those of a crashed Wasm VM. Keep it above every execute_timeout.
      {%- endmatch %}
      stream_idle_timeout: {{ idle_timeout }}
      access_log:
      - name: envoy.access_loggers.stdout
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
          log_format:
            # The last field is the filter's: outcome, rule, attempt, and the first 8 hex digits of the store key.
            text_format_source:
              inline_string: "[%START_TIME%] %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %FILTER_STATE(wasm.idempotency:PLAIN)%\n"
      http_filters:
      # Put authentication and authorization here, before idempotency: a replay must not outlive a revoked grant.
      # If a scope below is a header such as x-account-id, they must set it, and replace the client's own. This file has
      # no authentication, so a client can pose as another caller: that is validate's warning scope-forgeable.
      {%- for filter in filters %}
      - {{ filter|indent(8) }}
      {%- endfor %}
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
      {{ routes|indent(6) }}
