# The listener through which requests of detached rules reach the service, and its cluster.
--- # extension
{{internal_listeners}}
--- # execute_cluster
"execute_cluster": "idempotency-execute",
--- # idle
# Ends requests that hang, such as those of a crashed Wasm VM. Keep it above the route's timeout and above every
# execute_timeout: a detached request is idle here until its response arrives.
stream_idle_timeout: {{execution_idle}}
--- # execution_idle
40s
--- # execution_listeners
- {{execution_listener}}
--- # execution_clusters
- {{execution_cluster}}
--- # execution_listener
name: idempotency_execute
{{execution_listens}}
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: idempotency_execute
      # The main listener has set the request id and the forwarding headers.
      generate_request_id: false
      forward_client_cert_details: ALWAYS_FORWARD_ONLY
      # Keep it above every execute_timeout, as in the main listener.
      stream_idle_timeout: {{execution_idle}}
      # The main listener has checked the number of headers, and the filter adds a few.
      common_http_protocol_options: { max_headers_count: 1000 }
      access_log:
      - name: envoy.access_loggers.stdout
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
          log_format:
            {{execution_log_format}}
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
      # Add the filters that stand between the idempotency filter and the service in the main listener. Never add
      # the idempotency filter itself.
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
      {{execution_routes}}
--- # execution_log_format
text_format_source:
  inline_string: "[%START_TIME%] execution %REQ(:METHOD)% %PATH(NQ)% %RESPONSE_CODE% %RESPONSE_CODE_DETAILS% %DURATION%ms %UPSTREAM_HOST%\n"
--- # execution_routes
route_config:
  name: idempotency_execute
  # These must be the routes of the main listener: use an alias, or RDS.
  virtual_hosts:
  {{virtual_hosts}}
--- # execution_cluster
name: {{execution_name}}
# Requests stay here for as long as the service works, so the default of 1,024 is low. limits.detached_bytes of the
# filter limits them.
{{many_requests}}
# HTTP/2 reports a truncated response at once; HTTP/1.1 only when the connection closes.
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    common_http_protocol_options: { max_headers_count: 1000 }
    explicit_http_config: { http2_protocol_options: {} }
load_assignment:
  cluster_name: {{execution_name}}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          {{execution_address}}
--- # execution_listens
internal_listener: {}
--- # execution_address
envoy_internal_address: { server_listener_name: idempotency_execute }
--- # execution_name
idempotency-execute
