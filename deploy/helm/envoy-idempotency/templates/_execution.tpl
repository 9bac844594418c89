{{/* The execution listener of `detached`, and what leads a request to it. */}}

{{/* The name of the first listener and of its cluster. Several releases may share a proxy. */}}
{{- define "idempotency.execution" -}}
idempotency-execute.{{ .Release.Namespace }}.{{ .Release.Name }}
{{- end }}

{{/* The names in `routeTable`, which is one name or a list, as JSON. */}}
{{- define "idempotency.routeTables" -}}
{{- $tables := .Values.routeTable }}
{{- ternary $tables (list $tables) (kindIs "slice" $tables) | compact | toJson }}
{{- end }}

{{/*
The execution listeners, as JSON: the name, the cluster and the table of each. Only a gateway's have a table. A cluster's name
must stay, with its suffix: an upgrade that renames the cluster would end the executions that run through it.
*/}}
{{- define "idempotency.executions" -}}
{{- $first := include "idempotency.execution" . }}
{{- $suffix := ternary ".http1" "" (has .Values.target (list "istio-gateway" "istio-sidecar")) }}
{{- $executions := list }}
{{- range $index, $table := include "idempotency.routeTables" . | fromJsonArray | default (list "") }}
  {{- $name := ternary $first (print $first "." (sha256sum $table | trunc 8)) (eq $index 0) }}
  {{- $executions = append $executions (dict "name" $name "cluster" (print $name $suffix) "table" $table) }}
{{- end }}
{{- toJson $executions }}
{{- end }}

{{/*
Takes the root and one of the executions. Its `execute_if`. Each mark comes with the listener, in the same resource, so a proxy
without the listener runs requests inline. Envoy Gateway gives a filter chain the name of its route table.
*/}}
{{- define "idempotency.executeIf" -}}
{{- $execution := last . }}
{{- if eq (first .).Values.target "envoy-gateway" }}
- { property: [ xds, filter_chain_name ], equals: {{ quote $execution.table }} }
- { property: [ xds, node, metadata, {{ $execution.name }} ], equals: {{ quote $execution.table }} }
{{- else }}
- { property: [ xds, route_metadata, filter_metadata, {{ $execution.name }}, execution ], equals: detached }
{{- end }}
{{- end }}

{{/* Takes one of the executions. A change or the removal of a cluster ends the executions that run through it. */}}
{{- define "idempotency.executionCluster" -}}
name: {{ .cluster }}
connect_timeout: 1s
# The filter's limits.detached_bytes limits the executions.
circuit_breakers:
  thresholds:
  - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
typed_extension_protocol_options:
  envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
    "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
    # Each request has a connection of its own. On a shared one, a malformed request or response would end all the others.
    # A stopping pod of Envoy Gateway waits until an unused connection has closed.
    common_http_protocol_options: { max_requests_per_connection: 1, max_headers_count: 10000, max_response_headers_kb: 8192, idle_timeout: 5s }
    explicit_http_config: { http_protocol_options: { enable_trailers: true } }
load_assignment:
  cluster_name: {{ .cluster }}
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          envoy_internal_address: { server_listener_name: {{ .name }} }
{{- end }}

{{/* Takes the root and one of the executions. */}}
{{- define "idempotency.executionListener" -}}
{{- $root := first . -}}
{{- $execution := last . -}}
{{- $target := $root.Values.target -}}
{{- /* The route of a sidecar or a waypoint is the chart's own, and has no retries or redirects. */ -}}
{{- $isGateway := hasSuffix "-gateway" $target -}}
{{- $redirects := ternary "%FILTER_STATE(num_internal_redirects:PLAIN)%" "%REQ(x-envoy-original-url)%" $isGateway -}}
name: {{ $execution.name }}
internal_listener: {}
{{- /* Istio's overload manager sheds no requests, and a change of this listener would cut off long executions there. */}}
{{- if eq $target "envoy-gateway" }}
# The main listener has admitted the request. To shed it here would block its key.
bypass_overload_manager: true
{{- end }}
# The filter has limited the size of a body. A retry needs all of it in the buffer.
per_connection_buffer_limit_bytes: 268435456
filter_chains:
- filters:
  - name: envoy.filters.network.http_connection_manager
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
      stat_prefix: idempotency_execute
      # The main listener has set the request id and the forwarding headers.
      generate_request_id: false
      forward_client_cert_details: ALWAYS_FORWARD_ONLY
      # The filter ends an execution after execute_timeout.
      stream_idle_timeout: 0s
      # It accepts all that the main listener has accepted, with the headers that filters have added since.
      max_request_headers_kb: 8192
      common_http_protocol_options: { max_headers_count: 10000 }
      http_protocol_options: { enable_trailers: true, allow_custom_methods: true }
      # A truncated response shows when its connection closes.
      delayed_close_timeout: 0s
      {{- if eq $target "envoy-gateway" }}
      server_header_transformation: PASS_THROUGH
      {{- if eq (toString $root.Values.envoyGateway.scheme) "MatchBackend" }}
      scheme_header_transformation: { match_upstream: true }
      {{- end }}
      {{- else }}
      # Istio's Envoy normalizes by default. The service must get the path that the main listener's policies have seen.
      normalize_path: false
      {{- end }}
      {{- if $root.Values.detachedLog }}
      {{- include "idempotency.executionLog" $root | nindent 6 }}
      {{- end }}
      {{- if $isGateway }}
      # same_route also refuses while the routes change, and no client retries a 403. After a redirect, and in later filters, the header is gone.
      local_reply_config:
        mappers:
        - status_code: 503
          body: { inline_string: the request's route has changed }
          filter:
            and_filter:
              filters:
              - status_code_filter: { comparison: { value: { default_value: 403, runtime_key: idempotency_execute.other_route_status } } }
              - header_filter: { header: { name: x-idempotency-execution-route, present_match: true } }
      {{- end }}
      http_filters:
      - name: execution_report
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
          mutations:
            request_mutations:
            - remove: x-envoy-internal
            {{- if include "idempotency.isTraced" $root }}
            {{- include "idempotency.restoreTraceHeaders" $root | trim | nindent 12 }}
            {{- end }}
            response_mutations:
            # With a length, HTTP/1.1 can't carry trailers. The client gets the length of the body.
            - remove: content-length
            {{- range $name, $value := dict "details" "%RESPONSE_CODE_DETAILS%" "attempts" "%UPSTREAM_REQUEST_ATTEMPT_COUNT%" "redirected" $redirects "server" "%RESP(server)%" }}
            - remove: x-idempotency-execution-{{ $name }}
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-{{ $name }}, value: {{ quote $value }} }
            {{- end }}
            {{- if $isGateway }}
            # What the retry guard knows of all attempts replaces what Envoy says of the last one.
            {{- range list "details" "attempts" }}
            - append:
                append_action: OVERWRITE_IF_EXISTS_OR_ADD
                header: { key: x-idempotency-execution-{{ . }}, value: "%DYNAMIC_METADATA(idempotency_retry_guard:{{ . }})%" }
            {{- end }}
            {{- end }}
            # How long the service took, without the wait for a connection. A slow 503 or 408 may follow a charge.
            - append:
                header: { key: x-idempotency-execution-attempts, value: "ms=%COMMON_DURATION(US_TX_END:US_RX_BEG:ms)% %COMMON_DURATION(US_TX_END:US_RX_END:ms)%" }
            # What the route has rewritten, so that the filter recognizes a second filter's refusal of this request.
            - append:
                header: { key: x-idempotency-execution-attempts, value: "target=%REQ(:AUTHORITY):255% %REQ(:PATH):1024%" }
      {{- if eq $target "istio-sidecar" }}
      # Istio's inbound cluster would take the address from the client's connection.
      - name: original_destination
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
          on_request_headers:
          - object_key: envoy.network.transport_socket.original_dst_address
            format_string: { text_format_source: { inline_string: "%REQ(x-idempotency-inbound-address)%" } }
      {{- else if $isGateway }}
      # A header that authentication has set could lead to another route than the one whose policies the request has passed.
      - name: same_route
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
          rules:
            policies:
              same_route:
                permissions: [ { any: true } ]
                principals: [ { any: true } ]
                # xds.route_name == request.headers["x-idempotency-execution-route"]
                condition:
                  call_expr:
                    function: _==_
                    args:
                    - select_expr: { operand: { ident_expr: { name: xds } }, field: route_name }
                    - call_expr:
                        function: _[_]
                        args:
                        - select_expr: { operand: { ident_expr: { name: request } }, field: headers }
                        - const_expr: { string_value: x-idempotency-execution-route }
      {{- end }}
      - name: without_route_name
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
          mutations: { request_mutations: [ { remove: x-idempotency-execution-route } ] }
      {{- if eq $target "istio-gateway" }}
      # Istio puts these two behind the plugins. Their settings are in the routes.
      - name: envoy.filters.http.fault
        typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault }
      - name: envoy.filters.http.cors
        typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.cors.v3.Cors }
      {{- end }}
      {{- if $isGateway }}
      {{- $root.Files.Get "files/retry-claimed.yaml" | trim | nindent 6 }}
      {{- $root.Files.Get "files/retry-report.yaml" | trim | nindent 6 }}
      {{- end }}
      - name: envoy.filters.http.router
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          suppress_envoy_headers: {{ eq $target "envoy-gateway" }}
          {{- if $isGateway }}
          upstream_http_filters:
          {{- include "idempotency.retryGuard" $root | nindent 10 }}
          - name: envoy.filters.http.upstream_codec
            typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec }
          {{- end }}
      {{- if has $target (list "istio-sidecar" "istio-waypoint") }}
      # Istio's inbound route, for the port that the request came to.
      route_config:
        virtual_hosts:
        - name: inbound
          domains: [ "*" ]
          routes:
          - match: { prefix: / }
            request_headers_to_remove: [ x-idempotency-inbound-address, x-idempotency-inbound-cluster ]
            # Without Istio's retry: after a second attempt, the filter couldn't tell that a refused connection ran nothing.
            route: { cluster_header: x-idempotency-inbound-cluster, timeout: 0s }
      {{- else }}
      rds:
        route_config_name: {{ quote $execution.table }}
        config_source: { ads: {}, resource_api_version: V3 }
      {{- end }}
{{- end }}

{{/* The access log of an execution listener. The proxy's own lacks the upstream host of a detached request. */}}
{{- define "idempotency.executionLog" -}}
access_log:
- name: envoy.access_loggers.stdout
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
    log_format:
      json_format:
        listener: idempotency_execute
        start_time: "%START_TIME%"
        request_id: "%REQ(x-request-id)%"
        response_code: "%RESPONSE_CODE%"
        response_flags: "%RESPONSE_FLAGS%"
        response_code_details: "%RESPONSE_CODE_DETAILS%"
        duration: "%DURATION%"
        upstream_cluster: "%UPSTREAM_CLUSTER%"
        upstream_host: "%UPSTREAM_HOST%"
{{- end }}

{{/* The patches of the EnvoyFilter. */}}
{{- define "idempotency.executionPatches" -}}
{{- $name := include "idempotency.execution" . }}
{{- $isGateway := eq .Values.target "istio-gateway" }}
{{- /* A sidecar drains only its inbound listeners, so this one is outbound. */}}
{{- $context := ternary "GATEWAY" "SIDECAR_OUTBOUND" $isGateway }}
{{- range include "idempotency.executions" . | fromJsonArray }}
- applyTo: CLUSTER
  match: { context: {{ $context }} }
  patch:
    operation: ADD
    value: {{- include "idempotency.executionCluster" . | nindent 6 }}
- applyTo: LISTENER
  match: { context: {{ $context }} }
  patch:
    operation: ADD
    value: {{- include "idempotency.executionListener" (list $ .) | nindent 6 }}
# Marks the routes that the execution listener has. Requests on any other run inline.
- applyTo: HTTP_ROUTE
  match:
    {{- if $isGateway }}
    context: GATEWAY
    routeConfiguration:
      name: {{ quote .table }}
      vhost: { route: { action: ROUTE } }
    {{- else }}
    context: SIDECAR_INBOUND
    routeConfiguration:
      vhost: { route: { name: default, action: ROUTE } }
    {{- end }}
  patch:
    operation: MERGE
    value:
      metadata: { filter_metadata: { {{ .name }}: { execution: detached } } }
{{- end }}
{{- if include "idempotency.isTraced" . }}
{{ include "idempotency.tracingPatches" . }}
{{- end }}
{{- if not $isGateway }}
# No Service declares the protocol of these ports, so Istio would pass on the HTTP/1.1 of the execution listener.
- applyTo: HTTP_ROUTE
  match:
    context: SIDECAR_INBOUND
    routeConfiguration: { name: InboundPassthroughCluster }
  patch:
    operation: MERGE
    value:
      metadata: { filter_metadata: { {{ $name }}: { execution: inline } } }
# Tells the execution listener where the request was going, in place of anything that the client says.
- applyTo: HTTP_FILTER
  match:
    context: SIDECAR_INBOUND
    listener:
      filterChain:
        filter: { name: envoy.filters.network.http_connection_manager }
  patch:
    operation: INSERT_FIRST
    value:
      name: {{ $name }}
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
        mutations:
          request_mutations:
          {{- range $header, $value := dict "address" "%DOWNSTREAM_LOCAL_ADDRESS%" "cluster" "%UPSTREAM_CLUSTER_RAW%" }}
          - remove: x-idempotency-inbound-{{ $header }}
          - append: { header: { key: x-idempotency-inbound-{{ $header }}, value: {{ quote $value }} } }
          {{- end }}
- applyTo: HTTP_ROUTE
  match: { context: SIDECAR_INBOUND }
  patch:
    operation: MERGE
    value:
      request_headers_to_remove: [ x-idempotency-inbound-address, x-idempotency-inbound-cluster ]
{{- end }}
{{- end }}
