{{- if and (eq .Values.target "envoy-gateway") (include "idempotency.hasBackstop" .) -}}
# Refuses covered requests while the filter is missing from a listener or a route.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyPatchPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ include "idempotency.gatewayNamespace" . | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  targetRef: { group: gateway.networking.k8s.io, kind: Gateway, name: {{ quote .Values.gateway }} }
  type: JSONPatch
  jsonPatches:
  {{- range $listener := .Values.envoyGateway.backstop }}
  {{- range include "idempotency.backstopFilters" (list $ (include "idempotency.backstopStatistics" $listener)) | fromYamlArray }}
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: {{ quote $listener }}
    operation:
      op: add
      jsonPath: '$..http_filters[?(@.name=="envoy.filters.http.router")]'
      value: {{ toJson . }}
  {{- end }}
  # Envoy keeps the statistics of a listener in which only filter chains change, so `helm test` would find a backstop that is gone.
  - type: type.googleapis.com/envoy.config.listener.v3.Listener
    name: {{ quote $listener }}
    operation: { op: add, path: /metadata/filter_metadata/idempotency_backstop, value: { is_present: true } }
  {{- end }}
{{- end }}
