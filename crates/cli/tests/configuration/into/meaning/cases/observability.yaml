# Access logs and tracers.
- name: a log with each kept command
  claims: [all]
  settings:
    manager:
      access_log_options: { flush_access_log_on_new_request: false }
      access_log:
      - name: json
        typed_config:
          "@type": $EXT.access_loggers.file.v3.FileAccessLog
          path: $FOLDER/access.log
          log_format:
            json_format:
              probe: "%REQ(x-probe)% %PATH% %RESP(x-host)% %START_TIME(%C)% %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"
              bytes: "%BYTES_RECEIVED% %BYTES_SENT%"
              upstream: "%UPSTREAM_REMOTE_ADDRESS% %UPSTREAM_REQUEST_ATTEMPT_COUNT% %UPSTREAM_TRANSPORT_FAILURE_REASON%"
      - name: time
        typed_config:
          "@type": $EXT.access_loggers.file.v3.FileAccessLog
          path: $FOLDER/access.log
          log_format: { text_format_source: { inline_string: "%REQ(x-probe)% took %DURATION%\n" } }
  random: ["log: KEY took"]
  requests:
  - shows: ["KEY /payments a 20 127.0.0.2", '"8 57"', "KEY took"]

- name: a log with filters
  claims: [status]
  different_if_detached: ["client: x-envoy-upstream-service-time:"]
  settings:
    manager:
      access_log:
      - name: failures
        filter:
          and_filter:
            filters:
            - not_health_check_filter: {}
            - or_filter:
                filters:
                - header_filter: { header: { name: x-debug, present_match: true } }
                - response_flag_filter: {}
                - status_code_filter: { comparison: { op: GE, value: { default_value: 500, runtime_key: failures } } }
        typed_config:
          "@type": $EXT.access_loggers.file.v3.FileAccessLog
          path: $FOLDER/access.log
          log_format: { text_format_source: { inline_string: "%REQ(x-probe)% noteworthy %RESPONSE_CODE% %UPSTREAM_HOST%\n" } }
  requests:
  - lacks: [noteworthy]
  - { headers: { x-debug: "1" }, shows: [noteworthy 201] }
  - { headers: { x-reply: "500" }, shows: [noteworthy 500] }
  - { headers: { x-reply: hang-up }, shows: [noteworthy 503] }

- name: a log that needs the client's connection
  doubled_logs: 1
  settings:
    manager:
      access_log:
      - name: connection
        typed_config:
          "@type": $EXT.access_loggers.file.v3.FileAccessLog
          path: $FOLDER/access.log
          log_format: { text_format_source: { inline_string: "%REQ(x-probe)% %PROTOCOL% to %DOWNSTREAM_LOCAL_ADDRESS%\n" } }
  requests:
  - shows: ["KEY HTTP/1.1 to 127.0.0.1"]

- name: Zipkin
  claims: [tracing]
  settings:
    manager:
      tracing:
        custom_tags: &probe [{ tag: probe, request_header: { name: x-probe } }]
        provider: &zipkin
          name: zipkin
          typed_config:
            "@type": type.googleapis.com/envoy.config.trace.v3.ZipkinConfig
            collector_cluster: collector
            collector_endpoint: /zipkin
            collector_endpoint_version: HTTP_JSON
            shared_span_context: false
    listener: { traffic_direction: INBOUND }
  requests:
  - shows: ["service: is below the listener's span, sampled 1"]
  - headers: { x-b3-traceid: "00000000000000a1", x-b3-spanid: "00000000000000b1", x-b3-sampled: "1" }
    shows: ["child of '00000000000000b1'", "service: is below the listener's span"]
  - headers: { x-b3-traceid: "00000000000000a2", x-b3-spanid: "00000000000000b2", x-b3-sampled: "0" }
    is_sampled: false
    shows: ["sampled 0, trace 00000000000000a2"]
    lacks: ["span:"]

- name: OpenTelemetry
  claims: [tracing]
  settings:
    manager:
      tracing:
        custom_tags: *probe
        provider: &open_telemetry
          name: open_telemetry
          typed_config:
            "@type": type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig
            service_name: shop
            http_service: { http_uri: { uri: "http://collector/v1/traces", cluster: collector, timeout: 30s } }
  requests:
  - shows: ["service: is below the listener's span, sampled 01"]
  - headers: { traceparent: 00-000000000000000000000000000000a1-00000000000000b1-01, tracestate: shop=1 }
    shows: ["child of '00000000000000b1'", "service: is below the listener's span", "service: tracestate: shop=1"]
  - headers: { traceparent: 00-000000000000000000000000000000a2-00000000000000b2-00 }
    is_sampled: false
    shows: ["sampled 00, trace 000000000000000000000000000000a2"]
    lacks: ["span:"]
  - { method: GET, execution: inline, shows: ["service: is below the listener's span"] }

- name: a route's own tracing
  claims: [tracing]
  settings:
    manager: { tracing: { custom_tags: *probe, provider: *open_telemetry } }
    route:
      decorator: { operation: pay }
      tracing: { custom_tags: [{ tag: team, literal: { value: checkout } }] }
  requests:
  - shows: ["span: pay,", "span: team: checkout"]

- name: an inline route of a listener that traces
  execution: inline
  claims: [tracing]
  settings:
    manager: { tracing: { custom_tags: *probe, provider: *zipkin } }
    route:
      request_headers_to_add: [{ header: { key: x-protocol, value: "%PROTOCOL%" } }]
  requests:
  - shows: ["service: is below the listener's span"]
