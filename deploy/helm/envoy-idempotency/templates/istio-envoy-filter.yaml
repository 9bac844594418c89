{{- if hasPrefix "istio-" .Values.target }}
{{- $isGateway := eq .Values.target "istio-gateway" -}}
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    # A waypoint, and a gateway with filtered clusters, has the store's cluster only because of this.
    envoyfilter.istio.io/referenced-services: {{ include "idempotency.storeHost" . }}
spec:
  {{- include "idempotency.envoyFilterTarget" . | trim | nindent 2 }}
  configPatches:
  # Envoy holds the whole request body while the filter waits for it. A waypoint takes the patches of SIDECAR_INBOUND.
  - applyTo: LISTENER
    match: { context: {{ ternary "GATEWAY" "SIDECAR_INBOUND" $isGateway }} }
    patch:
      operation: MERGE
      value:
        per_connection_buffer_limit_bytes: {{ int64 .Values.bufferBytes }}
  {{- if $isGateway }}
  # Over HTTP/2 the limit is the stream's window, which Istio's EDGE profile lowers to 64 KiB.
  - applyTo: NETWORK_FILTER
    match:
      context: GATEWAY
      listener:
        filterChain:
          filter: { name: envoy.filters.network.http_connection_manager }
    patch:
      operation: MERGE
      value:
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          http2_protocol_options: { initial_stream_window_size: {{ int64 .Values.bufferBytes }} }
  {{- end }}
  {{- with $code := include "idempotency.lua" . }}
  {{- $plugin := printf "%s.%s" $.Release.Namespace $.Release.Name }}
  # Gives the replay of a gRPC call its body. The filter has the first name before Istio 1.30, and the second since.
  {{- range list (print "wasmplugin/" $plugin) (printf "trafficextension/%s~istio-translated-wasmplugin" $plugin) }}
  - applyTo: HTTP_FILTER
    match:
      context: {{ ternary "GATEWAY" "SIDECAR_INBOUND" $isGateway }}
      listener:
        filterChain:
          filter:
            name: envoy.filters.network.http_connection_manager
            subFilter: { name: {{ print "extensions.istio.io/" . | quote }} }
    patch:
      operation: INSERT_AFTER
      value:
        name: {{ $plugin }}.grpc
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          default_source_code: { inline_string: {{ $code }} }
  {{- end }}
  {{- end }}
  {{- if .Values.detached }}
  {{- include (ternary "idempotency.waypointPatches" "idempotency.executionPatches" (eq .Values.target "istio-waypoint")) . | trim | nindent 2 }}
  {{- if eq .Values.target "istio-waypoint" }}
  {{- include "idempotency.singleAttemptPatch" (list . ".inline") | trim | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- range .Values.detachedDirect }}
  # Envoy marks the filter's requests as internal. Istio replaces the cluster's HTTP options as a whole with these.
  - applyTo: CLUSTER
    match:
      context: GATEWAY
      cluster: { service: {{ quote . }} }
    patch:
      operation: MERGE
      value:
        typed_extension_protocol_options:
          envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
            "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
            explicit_http_config: { {{ ternary "http2" "http" (has . $.Values.istio.grpcServices) }}_protocol_options: {} }
            http_filters:
            - name: not_internal
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
                mutations:
                  request_mutations:
                  - remove: x-envoy-internal
            - name: envoy.filters.http.upstream_codec
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec
  {{- end }}
{{- end }}
