{{/* What `helm test` does before it sends requests. */}}

{{/* Releases of several namespaces can share that of the proxies, hence the hash. */}}
{{- define "idempotency.wait" -}}
{{ trunc 49 .Release.Name }}-wait-{{ printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 8 }}
{{- end }}

{{/* Not empty if the test waits. Without a request, it can only fail, and should do so at once. */}}
{{- define "idempotency.waits" -}}
{{ if and .Values.enabled .Values.verify.secret (include "idempotency.waitSeconds" . | int) }}true{{ end }}
{{- end }}

{{/* An uninstall leaves hooks behind, so a pod that passes is deleted. Before 4.0.5, Helm would do that before it reads the log. */}}
{{- define "idempotency.testPodDeletion" -}}
before-hook-creation{{ if semverCompare ">=4.0.5" .Capabilities.HelmVersion.Version }},hook-succeeded{{ end }}
{{- end }}

{{- define "idempotency.waitHooks" -}}
{{- $seconds := include "idempotency.waitSeconds" . | int }}
{{- $waits := not (empty (include "idempotency.waits" .)) }}
{{- $isIstio := ne .Values.target "envoy-gateway" }}
{{- $namespace := ternary .Release.Namespace .Values.envoyGateway.proxyNamespace $isIstio }}
{{- /* The other hooks have the name of the test's first pod, because `helm test --logs` up to 4.2.4 stops at a hook that names none. */}}
{{- $name := include "idempotency.wait" . }}
{{- if and .Values.enabled $isIstio }}
# Istio's agent can swap two updates, and so keep old settings. Any new EnvoyFilter makes istiod send the present ones again.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata:
  name: {{ ternary $name (print .Release.Name "-verify") $waits }}
  namespace: {{ $namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec: {{- include "idempotency.envoyFilterTarget" . | trim | nindent 2 }}
{{- end }}
{{- if $waits }}
{{- $own := dict "app.kubernetes.io/name" .Chart.Name "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "wait" }}
{{- $outsideMesh := dict "sidecar.istio.io/inject" "false" "istio.io/dataplane-mode" "none" }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" (include "idempotency.testPodDeletion" .) }}
---
# Lists the proxies' pods in DNS, so that the wait needs no API token. As a hook, only `helm test` creates it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels: {{- include "idempotency.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  # Without ports, it adds nothing to the configuration of a mesh.
  clusterIP: None
  # A pod that is stopping, or isn't ready, may still serve its connections.
  publishNotReadyAddresses: true
  selector: {{- include "idempotency.releaseProxySelector" . | trim | nindent 4 }}
---
# Helm starts the pod that sends requests only if this one succeeds. It is not an init container, whose log Helm would not show.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge $own $outsideMesh .Values.verify.podLabels | toYaml | nindent 4 }}
  annotations: {{- merge $hook .Values.verify.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- include "idempotency.pod" . | nindent 2 }}
  {{- with .Values.verify.serviceAccount }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  restartPolicy: Never
  containers:
  - name: wait
    {{- include "idempotency.container" . | nindent 4 }}
    terminationMessagePolicy: FallbackToLogsOnError
    args:
    - wait-for-proxies
    - --timeout={{ $seconds }}s
    {{- if and (not $isIstio) (include "idempotency.hasBackstop" .) }}
    {{- range .Values.envoyGateway.backstop }}
    - {{ printf "--backstop=%s=%s" . (include "idempotency.backstopStatistics" .) | quote }}
    {{- end }}
    {{- end }}
    - {{ printf "%s.%s.svc.%s.:%d" $name $namespace .Values.clusterDomain (ternary 15090 19001 $isIstio) | quote }}
{{- end }}
{{- end }}
