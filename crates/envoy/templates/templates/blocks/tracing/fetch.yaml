name: idempotency_trace
# Fetches the headers that put a detached request into its trace. See docs/reference/execution.md#traces.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
  clear_route_cache: false
  default_source_code:
    inline_string: |
      local METHODS = {{ self::lua_list(methods) }}
      local PATH_PREFIXES = {{ self::lua_list(path_prefixes) }}
      local REQUIRED_HEADER = {% if is_pinned %}"{{ Pinning::ROUTE_ID_HEADER }}"{% else %}nil{% endif %}
      local TRACE_HEADERS = {{ self::lua_list(Self::HEADERS.as_slice()) }}
      local CARRIER_PREFIX = "{{ Self::CARRIER_PREFIX }}"
      local ECHO_CLUSTER = "{{ Self::ECHO }}"

      {{ Self::SCRIPT.trim_end()|indent(6) }}
