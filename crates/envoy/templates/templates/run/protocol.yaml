# The filter matches its rules against every reading of a path, so none of these settings decides what it covers.
normalize_path: {{ run.normalizes_paths }}
merge_slashes: {{ run.normalizes_paths }}
path_with_escaped_slashes_action: KEEP_UNCHANGED
http_protocol_options:
  accept_http_10: true
  default_host_for_http_10: "{{ NO_HOST }}"
  allow_custom_methods: true
  # Envoy would refuse an offer such as `Upgrade: TLS/1.2`, which a server may ignore (RFC 9110 section 7.8).
  ignore_http_11_upgrade: [ { safe_regex: { regex: "[^wW].*" } } ]
upgrade_configs: [ { upgrade_type: websocket } ]
common_http_protocol_options: { max_headers_count: {{ MAX_HEADERS }} }
{%- if let Some(window) = crate::limits::http2_window(run.config) %}
# Over HTTP/2 this limits the buffer of a request.
http2_protocol_options: { initial_stream_window_size: {{ window }} }
{%- endif %}
server_header_transformation: APPEND_IF_ABSENT
# A head that has begun counts as a request, for which a stop would wait.
request_headers_timeout: 10s
# Ends requests that hang, such as those of a crashed Wasm VM. The routes have their own.
stream_idle_timeout: {{ Seconds::Millis(*run.idle_timeout) }}
