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
  {{- with $.Values.module.sha256 }}
  sha256: {{ quote . }}
  {{- end }}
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
  {{- $isFile := hasPrefix "file://" ($.Values.module.url | default "") }}
  {{- if or .variables $isFile }}
  vmConfig:
    env:
    {{- if $isFile }}
    # For a file, Istio passes this resource's version to Envoy. Each new value would start another VM, and end the old one's executions.
    - { name: ISTIO_META_WASM_PLUGIN_RESOURCE_VERSION, value: file }
    {{- end }}
    {{- range .variables }}
    - { name: {{ quote . }}, valueFrom: HOST }
    {{- end }}
  {{- end }}
  pluginConfig: {{- toYaml .config | nindent 4 }}
{{- end }}
{{- end }}
