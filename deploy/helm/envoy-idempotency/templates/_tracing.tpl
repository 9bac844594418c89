{{/* Keeps a detached request in the trace of Istio's gateway. See docs/reference/execution.md#traces. */}}

{{- define "idempotency.isTraced" -}}
{{ if and .Values.istio.tracing .Values.detached (eq .Values.target "istio-gateway") }}true{{ end }}
{{- end }}

{{/* The mutations by which an execution listener turns the carriers back into trace headers. */}}
{{- define "idempotency.restoreTraceHeaders" -}}
{{- range (.Files.Get "files/trace-headers.yaml" | fromYamlArray) }}
- append:
    append_action: OVERWRITE_IF_EXISTS_OR_ADD
    header: { key: {{ . }}, value: "%REQ(x-idempotency-execution-{{ . }})%" }
- remove: x-idempotency-execution-{{ . }}
{{- end }}
{{- end }}

{{/* The script that fetches the trace headers, for the methods and paths that a rule may cover. */}}
{{- define "idempotency.traceScript" -}}
{{- $methods := list }}
{{- $prefixes := list }}
{{- range include "idempotency.enforcedRules" . | fromJsonArray }}
  {{- range .methods }}
    {{- $methods = append $methods (upper . | quote) }}
  {{- end }}
  {{- $prefixes = append $prefixes (regexFind "^[a-z0-9/_.-]*" .path | trimSuffix "/" | quote) }}
{{- end -}}
local METHODS = { {{ uniq $methods | join ", " }} }
local PATH_PREFIXES = { {{ uniq $prefixes | join ", " }} }
local REQUIRED_HEADER = nil
local TRACE_HEADERS = { "{{ .Files.Get "files/trace-headers.yaml" | fromYamlArray | join `", "` }}" }
local CARRIER_PREFIX = "x-idempotency-execution-"
local ECHO_CLUSTER = "{{ include "idempotency.execution" . }}.trace"

{{ .Files.Get "files/trace.lua" | trim }}
{{- end }}

{{- define "idempotency.tracingPatches" -}}
{{- $echo := print (include "idempotency.execution" .) ".trace" }}
{{- range $kind, $file := dict "CLUSTER" "files/trace-cluster.yaml" "LISTENER" "files/trace-listener.yaml" }}
- applyTo: {{ $kind }}
  match: { context: GATEWAY }
  patch:
    operation: ADD
    value: {{- $.Files.Get $file | trim | replace "idempotency-trace" $echo | nindent 6 }}
{{- end }}
# The script comes behind authentication and authorization, and in front of the body reader. That has the first name before
# Istio 1.30, and the second since.
{{- $reader := printf "%s.%s-body-reader" .Release.Namespace .Release.Name }}
{{- range list (print "wasmplugin/" $reader) (printf "trafficextension/%s~istio-translated-wasmplugin" $reader) }}
- applyTo: HTTP_FILTER
  match:
    context: GATEWAY
    listener:
      filterChain:
        filter:
          name: envoy.filters.network.http_connection_manager
          subFilter: { name: {{ print "extensions.istio.io/" . | quote }} }
  patch:
    operation: INSERT_BEFORE
    value:
      name: idempotency_trace
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
        clear_route_cache: false
        default_source_code: { inline_string: {{ include "idempotency.traceScript" $ | quote }} }
{{- end }}
# A request that runs inline has its trace headers from the router.
- applyTo: ROUTE_CONFIGURATION
  match: { context: GATEWAY }
  patch:
    operation: MERGE
    value:
      request_headers_to_remove:
      {{- range .Files.Get "files/trace-headers.yaml" | fromYamlArray }}
      - x-idempotency-execution-{{ . }}
      {{- end }}
{{- end }}
