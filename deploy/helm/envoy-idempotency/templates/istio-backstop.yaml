{{- if and (hasPrefix "istio-" .Values.target) (include "idempotency.isEnforcing" .) }}
{{- $hasBackstop := include "idempotency.hasBackstop" . }}
{{- $limitsAttempts := and .Values.detached (eq .Values.target "istio-waypoint") }}
{{- if or $hasBackstop $limitsAttempts }}
# Keeps a payment from running twice while a plugin or the other EnvoyFilter is missing.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  name: {{ .Release.Name }}-backstop
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  {{- include "idempotency.envoyFilterTarget" . | trim | nindent 2 }}
  configPatches:
  {{- if $hasBackstop }}
  {{- range include "idempotency.backstopFilters" (list . "idempotency_backstop") | fromYamlArray }}
  - applyTo: HTTP_FILTER
    match: {{- include "idempotency.clientsRouter" $ | nindent 6 }}
    patch:
      operation: INSERT_BEFORE
      value: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- if $limitsAttempts }}
  {{- include "idempotency.singleAttemptPatch" (list . ".inline.backstop") | trim | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
