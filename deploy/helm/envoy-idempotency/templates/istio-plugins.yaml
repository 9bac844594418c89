{{- if and .Values.enabled (hasPrefix "istio-" .Values.target) }}
{{- $reader := dict "name" (print .Release.Name "-body-reader") "root" "idempotency-body-reader" "priority" (add1 .Values.istio.priority) "config" (dict "role" "body_reader") }}
{{- $filter := dict "name" .Release.Name "root" "idempotency" "priority" (int .Values.istio.priority) "config" (include "idempotency.filter" . | fromJson) "variables" (include "idempotency.variables" . | fromJsonArray) }}
{{- range list $reader $filter }}
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" $ | nindent 4 }}
spec:
  {{- if $.Values.services }}
  targetRefs:
  {{- range $.Values.services }}
  - { group: "", kind: Service, name: {{ quote . }} }
  {{- end }}
  {{- else if $.Values.gateway }}
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: Gateway, name: {{ quote $.Values.gateway }} }
  {{- else }}
  selector:
    matchLabels: {{ toJson $.Values.selector }}
  {{- end }}
  {{- if eq $.Values.target "istio-sidecar" }}
  # Only the requests that the pod receives.
  match:
  - mode: SERVER
  {{- end }}
  {{- if $.Values.module.url }}
  url: {{ quote $.Values.module.url }}
  sha256: {{ quote $.Values.module.sha256 }}
  {{- else }}
  url: oci://{{ include "idempotency.moduleImage" $ }}
  {{- with $.Values.module.digest }}
  sha256: {{ trimPrefix "sha256:" . | quote }}
  {{- end }}
  {{- with $.Values.imagePullSecret }}
  imagePullSecret: {{ quote . }}
  {{- end }}
  {{- end }}
  pluginName: {{ .root }}
  type: HTTP
  # Behind authentication and authorization. The higher priority comes first.
  phase: UNSPECIFIED_PHASE
  priority: {{ .priority }}
  failStrategy: FAIL_RELOAD
  {{- with .variables }}
  vmConfig:
    env:
    {{- range . }}
    - { name: {{ quote . }}, valueFrom: HOST }
    {{- end }}
  {{- end }}
  pluginConfig: {{- toYaml .config | nindent 4 }}
{{- end }}
{{- end }}
