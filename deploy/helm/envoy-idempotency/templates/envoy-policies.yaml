{{- if eq .Values.target "envoy-gateway" }}
{{- if .Values.enabled }}
{{- $module := .Values.module }}
{{- $source := dict "url" $module.url "sha256" $module.sha256 }}
{{- $code := dict "type" "HTTP" "http" $source }}
{{- if not $module.url }}
  {{- $source = dict "url" (include "idempotency.moduleImage" .) }}
  {{- $code = dict "type" "Image" "image" $source }}
  {{- with $module.digest }}
    {{- $_ := set $source "sha256" (trimPrefix "sha256:" .) }}
  {{- end }}
  {{- with .Values.imagePullSecret }}
    {{- $_ := set $source "pullSecretRef" (dict "name" .) }}
  {{- end }}
{{- end }}
{{- with $module.caSecret }}
  {{- $_ := set $source "tls" (dict "caCertificateRef" (dict "name" .)) }}
{{- end }}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyExtensionPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  targetRefs:
  {{- if include "idempotency.isWholeGateway" . }}
  - { group: gateway.networking.k8s.io, kind: Gateway, name: {{ quote .Values.gateway }} }
  {{- else }}
  {{- range .Values.routes }}
  - { group: gateway.networking.k8s.io, kind: HTTPRoute, name: {{ quote . }} }
  {{- end }}
  {{- range .Values.grpcRoutes }}
  - { group: gateway.networking.k8s.io, kind: GRPCRoute, name: {{ quote . }} }
  {{- end }}
  # Keeps the ext_proc, Lua and dynamic modules of the Gateway's policy on these routes.
  mergeType: JSONMerge
  {{- end }}
  {{- with include "idempotency.lua" . }}
  lua:
  - { type: Inline, inline: {{ . }} }
  {{- end }}
  wasm:
  {{- with .Values.envoyGateway.wasmBefore }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  - name: idempotency-body-reader
    rootID: idempotency-body-reader
    failOpen: false
    code: {{ toJson $code }}
    config: { role: body_reader }
  - name: idempotency
    rootID: idempotency
    failOpen: false
    code: {{ toJson $code }}
    env:
      hostKeys: {{ include "idempotency.variables" . }}
    config: {{- include "idempotency.filter" . | fromJson | toYaml | nindent 6 }}
{{- end }}
{{- if .Values.envoyGateway.createClientTrafficPolicy }}
---
# Envoy holds the whole request body while the filter waits for it.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ include "idempotency.gatewayNamespace" . | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
spec:
  targetRefs:
  - { group: gateway.networking.k8s.io, kind: Gateway, name: {{ quote .Values.gateway }} }
  {{- $size := printf "%dKi" (div (add .Values.bufferBytes 1023) 1024) }}
  connection: { bufferLimit: {{ $size }} }
  http2: { initialStreamWindowSize: {{ $size }} }
  {{- with .Values.envoyGateway.scheme }}
  scheme: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
