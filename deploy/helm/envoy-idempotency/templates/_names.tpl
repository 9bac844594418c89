{{/* Names, labels and images that several resources share. */}}

{{- define "idempotency.store" -}}
{{ .Release.Name }}-store
{{- end }}

{{- define "idempotency.storeHost" -}}
{{ include "idempotency.store" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Envoy's name of the store's cluster. */}}
{{- define "idempotency.storeCluster" -}}
{{- if eq .Values.target "envoy-gateway" -}}
{{ include "idempotency.store" . }}.{{ .Release.Namespace }}
{{- else -}}
outbound|9000||{{ include "idempotency.storeHost" . }}
{{- end }}
{{- end }}

{{- define "idempotency.gatewayNamespace" -}}
{{ .Values.envoyGateway.gatewayNamespace | default .Release.Namespace }}
{{- end }}

{{/* Not empty if the store's pods have a sidecar. */}}
{{- define "idempotency.storeHasSidecar" -}}
{{ if has .Values.target (list "istio-gateway" "istio-sidecar") }}true{{ end }}
{{- end }}

{{- define "idempotency.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* With the namespace, because a policy in Istio's root namespace selects pods in all namespaces. */}}
{{- define "idempotency.storeSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: store
envoy-idempotency/namespace: {{ .Release.Namespace | quote }}
{{- end }}

{{/* Where the store listens behind its sidecar. In a pod without IPv4, Istio would turn 127.0.0.1 into ::1. */}}
{{- define "idempotency.storeLoopback" -}}
{{ ternary "[::1]" "127.0.0.1" (eq .Values.store.bindAddress "[::]") }}:9000
{{- end }}

{{- define "idempotency.storePodLabels" -}}
{{- $labels := include "idempotency.storeSelector" . | fromYaml }}
{{- if include "idempotency.storeHasSidecar" . }}
  {{- $_ := set $labels "sidecar.istio.io/inject" "true" }}
{{- else if eq .Values.target "istio-waypoint" }}
  {{- $_ := set $labels "sidecar.istio.io/inject" "false" }}
  {{- $_ := set $labels "istio.io/dataplane-mode" "ambient" }}
  {{- $_ := set $labels "istio.io/use-waypoint" "none" }}
{{- end }}
{{- merge $labels .Values.store.podLabels | toYaml }}
{{- end }}

{{/* The test calls a gateway from outside the mesh, and a sidecar or a waypoint from inside. No selector of the store matches it. */}}
{{- define "idempotency.verifyPodLabels" -}}
{{- $own := dict "app.kubernetes.io/name" .Chart.Name "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/component" "verify" }}
{{- $mesh := dict
  "sidecar.istio.io/inject" (toString (eq .Values.target "istio-sidecar"))
  "istio.io/dataplane-mode" (ternary "ambient" "none" (eq .Values.target "istio-waypoint")) }}
{{- merge $own .Values.verify.podLabels $mesh | toYaml }}
{{- end }}

{{/* How long `helm test` waits for the proxies. A null removes Helm's default, and must not switch the wait off. */}}
{{- define "idempotency.waitSeconds" -}}
{{ ternary 240 .Values.verify.waitSeconds (kindIs "invalid" .Values.verify.waitSeconds) | int }}
{{- end }}

{{/* The labels of the proxies' pods. */}}
{{- define "idempotency.proxySelector" -}}
{{- if eq .Values.target "envoy-gateway" -}}
app.kubernetes.io/component: proxy
app.kubernetes.io/managed-by: envoy-gateway
{{- else if .Values.gateway -}}
gateway.networking.k8s.io/gateway-name: {{ .Values.gateway | quote }}
{{- else -}}
{{ toYaml .Values.selector }}
{{- end }}
{{- end }}

{{/* The labels of the pods that get this release's filter. On Envoy Gateway, that leaves out the pods of other Gateways. */}}
{{- define "idempotency.releaseProxySelector" -}}
{{- $selector := include "idempotency.proxySelector" . | fromYaml }}
{{- if eq .Values.target "envoy-gateway" }}
  {{- $namespace := include "idempotency.gatewayNamespace" . }}
  {{- $owner := dict "gateway.envoyproxy.io/owning-gateway-name" .Values.gateway "gateway.envoyproxy.io/owning-gateway-namespace" $namespace }}
  {{- /* With `mergeGateways`, the pods belong to the class. */}}
  {{- if .Values.checkCluster }}
    {{- with lookup "gateway.networking.k8s.io/v1" "Gateway" $namespace .Values.gateway }}
      {{- $class := .spec.gatewayClassName }}
      {{- with dig "spec" "parametersRef" nil (lookup "gateway.networking.k8s.io/v1" "GatewayClass" "" $class) }}
        {{- if dig "spec" "mergeGateways" false (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" (.namespace | default "") .name) }}
          {{- $owner = dict "gateway.envoyproxy.io/owning-gatewayclass" $class }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $selector = merge $selector $owner }}
{{- end }}
{{- toYaml $selector }}
{{- end }}

{{/* The proxies of the chart's EnvoyFilters. */}}
{{- define "idempotency.envoyFilterTarget" -}}
{{- if .Values.gateway }}
targetRefs:
- { group: gateway.networking.k8s.io, kind: Gateway, name: {{ quote .Values.gateway }} }
{{- else }}
workloadSelector:
  labels: {{ toJson .Values.selector }}
{{- end }}
{{- end }}

{{/* An EnvoyFilter's match of the routers that take the clients' requests. A waypoint's other listener carries their tunnels. */}}
{{- define "idempotency.clientsRouter" -}}
context: {{ ternary "GATEWAY" "SIDECAR_INBOUND" (eq .Values.target "istio-gateway") }}
listener:
  {{- if eq .Values.target "istio-waypoint" }}
  name: main_internal
  {{- end }}
  filterChain:
    filter:
      name: envoy.filters.network.http_connection_manager
      subFilter: { name: envoy.filters.http.router }
{{- end }}

{{/* The service accounts of Istio's proxies, as JSON. The defaults are the names that Istio gives those of a Gateway. */}}
{{- define "idempotency.proxyAccounts" -}}
{{- $suffix := ternary "" "-istio" (eq .Values.target "istio-waypoint") }}
{{- .Values.serviceAccounts | default (list (print .Values.gateway $suffix)) | toJson }}
{{- end }}

{{/* Never a tag and a digest: `helm upgrade --reuse-values` would pair the new tag with the old digest, and the pull would fail. */}}
{{- define "idempotency.moduleImage" -}}
{{- $module := .Values.module -}}
{{ .Values.registry }}/{{ $module.repository }}{{ with $module.digest }}@{{ . }}{{ else }}:{{ $module.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}

{{- define "idempotency.commandImage" -}}
{{ .Values.registry }}/{{ .Values.store.repository }}:{{ .Chart.AppVersion }}{{ with .Values.store.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* What the pods that run the command have in common. */}}
{{- define "idempotency.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.imagePullSecret }}
imagePullSecrets: [ { name: {{ quote . }} } ]
{{- end }}
{{- with .Values.store.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.store.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.store.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "idempotency.container" -}}
image: {{ include "idempotency.commandImage" . | quote }}
resources: {{ toJson .Values.store.resources }}
securityContext:
  # The image has a numeric user. OpenShift refuses a pod that names one.
  runAsNonRoot: true
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ ALL ] }
{{- end }}
