access_log_options: { access_log_flush_interval: 1s }
access_log:
- name: envoy.access_loggers.stdout
  filter: { log_type_filter: { types: [DownstreamEnd] } }
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
    log_format:
      json_format:
        time: "%START_TIME%"
        status: "%RESPONSE_CODE%"
        grpc_status: "%GRPC_STATUS(SNAKE_STRING)%"
        duration_ms: "%DURATION%"
        request_id: "%REQ(x-request-id)%"
        idempotency: "%FILTER_STATE(wasm.idempotency:PLAIN)%"
        # One byte says that a header is there.
        set_cookie: "%RESP(set-cookie):1%"
        allow_origin: "%RESP(access-control-allow-origin):1%"
        origin: "%REQ(origin):300%"
        authority: "%REQ(:authority):300%"
        fetch_mode: "%REQ(sec-fetch-mode):20%"
        fetch_site: "%REQ(sec-fetch-site):20%"
        {%- if let Peers::Others { .. } = peers %}
        forwarded: "%DYNAMIC_METADATA(idempotency:forwarded)%"
        hidden_scope: "%REQ(x-idempotency-forwarded-scope-0):1%"
        {%- endif %}
        {%- if run.jwt.is_some() %}
        token_failure: "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:idempotency-failure:message)%"
        {%- endif %}
        {% filter indent(8) %}{% include "run/access-log-upstream.yaml" %}{% endfilter %}
# During a stop, each open request gets an entry every second, which tells streams from the rest.
- name: envoy.access_loggers.stdout
  filter: { runtime_filter: { runtime_key: stopping, use_independent_randomness: true } }
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
    log_format:
      json_format:
        stream: "%CONNECTION_ID% %START_TIME(%s.%9f)%"
        occasion: "%ACCESS_LOG_TYPE%"
        status: "%RESPONSE_CODE%"
        content_type: "%RESP(content-type)%"
