{{/* Istio accepts a plugin that selects nothing, and says nothing. This looks for what the plugins select. */}}
{{- define "idempotency.checkIstio" -}}
{{- $namespace := .Release.Namespace }}
{{- $selector := include "idempotency.proxySelector" . | fromYaml }}
{{- $accounts := include "idempotency.proxyAccounts" . | fromJsonArray }}
{{- $found := false }}
{{- range $pod := (lookup "v1" "Pod" $namespace "").items }}
  {{- $hasEnded := or $pod.metadata.deletionTimestamp (has $pod.status.phase (list "Succeeded" "Failed")) }}
  {{- if and (not $hasEnded) (include "idempotency.matches" (list $selector $pod.metadata.labels)) }}
    {{- $found = $pod }}
    {{- include "idempotency.checkProxy" (list $ $pod) }}
    {{- $account := $pod.spec.serviceAccountName | default "default" }}
    {{- if not (has $account $accounts) }}
      {{- fail (printf "add %s to `serviceAccounts`: the pod %s has it, and could not call the store" $account $pod.metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $found }}
  {{- fail (printf "no pod in the namespace %s has the labels %s, so nothing would be protected: correct `selector` or `gateway`, or install the chart in the proxies' namespace" $namespace (toJson $selector)) }}
{{- end }}
{{- if .Values.detached }}
  {{- include "idempotency.checkDetachedOnIstio" (list . $found) }}
{{- end }}
{{- if and .Values.selector (eq $namespace "istio-system") }}
  {{- include "idempotency.checkOtherNamespaces" . }}
{{- end }}

{{- $namespaceLabels := (lookup "v1" "Namespace" "" $namespace).metadata.labels | default dict }}
{{- if and (include "idempotency.storeHasSidecar" .) (eq (get $namespaceLabels "istio-injection") "disabled") }}
  {{- fail (printf "the store needs a sidecar: remove the label istio-injection=disabled from the namespace %s" $namespace) }}
{{- end }}
{{- if .Values.services }}
  {{- include "idempotency.checkWaypoint" . }}
{{- end }}
{{- range $name := .Values.services }}
  {{- $service := lookup "v1" "Service" $namespace $name }}
  {{- if not $service }}
    {{- fail (printf "correct `services`: the namespace %s has no Service %s" $namespace $name) }}
  {{- end }}
  {{- if eq ($service.spec.clusterIP | default "") "None" }}
    {{- fail (printf "the Service %s is headless, so its requests never meet the filter: give it a cluster IP" $name) }}
  {{- end }}
  {{- $labels := $service.metadata.labels | default dict }}
  {{- $labels = ternary $labels $namespaceLabels (hasKey $labels "istio.io/use-waypoint") }}
  {{- $isLocal := eq (get $labels "istio.io/use-waypoint-namespace" | default $namespace) $namespace }}
  {{- if not (and $isLocal (eq (get $labels "istio.io/use-waypoint") $.Values.gateway)) }}
    {{- fail (printf "requests to the Service %s don't pass the waypoint: label it istio.io/use-waypoint=%s" $name $.Values.gateway) }}
  {{- end }}
{{- end }}
{{- range $host := .Values.detachedDirect }}
  {{- $parts := splitList "." $host }}
  {{- $isLocal := hasSuffix (print ".svc." $.Values.clusterDomain) $host }}
  {{- if and $isLocal (not (lookup "v1" "Service" (index $parts 1) (first $parts))) }}
    {{- fail (printf "correct `detachedDirect`: there is no Service %s" $host) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* From Istio's root namespace, a selector applies in all others, whose proxies the store doesn't admit. */}}
{{- define "idempotency.checkOtherNamespaces" -}}
{{- range $pod := (lookup "v1" "Pod" "" "").items }}
  {{- $hasEnded := or $pod.metadata.deletionTimestamp (has $pod.status.phase (list "Succeeded" "Failed")) }}
  {{- $isElsewhere := and (not $hasEnded) (ne $pod.metadata.namespace $.Release.Namespace) }}
  {{- if and $isElsewhere (include "idempotency.matches" (list $.Values.selector $pod.metadata.labels)) }}
    {{- range concat $pod.spec.containers ($pod.spec.initContainers | default list) }}
      {{- if eq .name "istio-proxy" }}
        {{- fail (printf "from istio-system, `selector` also reaches the pod %s in the namespace %s, which could not call the store: add a label that only your proxies have" $pod.metadata.name $pod.metadata.namespace) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The Gateway's label wins over that of its class. */}}
{{- define "idempotency.checkWaypoint" -}}
{{- $traffic := "service" }}
{{- with lookup "gateway.networking.k8s.io/v1" "Gateway" .Release.Namespace .Values.gateway }}
  {{- range list (lookup "gateway.networking.k8s.io/v1" "GatewayClass" "" .spec.gatewayClassName) . }}
    {{- $traffic = dig "metadata" "labels" "istio.io/waypoint-for" $traffic . }}
  {{- end }}
{{- end }}
{{- if not (has $traffic (list "service" "all")) }}
  {{- fail (printf "the waypoint %s takes no requests to Services: label its Gateway istio.io/waypoint-for=service, or all" .Values.gateway) }}
{{- end }}
{{- end }}

{{/* Takes the root and a selected pod. */}}
{{- define "idempotency.checkProxy" -}}
{{- $root := first . }}
{{- $pod := last . }}
{{- $proxy := dict }}
{{- range concat $pod.spec.containers ($pod.spec.initContainers | default list) }}
  {{- if eq .name "istio-proxy" }}
    {{- $proxy = . }}
  {{- end }}
{{- end }}
{{- if not $proxy }}
  {{- fail (printf "the pod %s has no istio-proxy, and would run requests unprotected: give it a sidecar, or narrow `selector`" $pod.metadata.name) }}
{{- end }}
{{- range $mode, $target := dict "router" "istio-gateway" "sidecar" "istio-sidecar" "waypoint" "istio-waypoint" }}
  {{- if and (has $mode ($proxy.args | default list)) (ne $target $root.Values.target) }}
    {{- fail (printf "the proxy of the pod %s is a %s: set `target` to %s, or select other pods" $pod.metadata.name $mode $target) }}
  {{- end }}
{{- end }}
{{- if and $root.Values.selector (hasKey $pod.metadata.labels "gateway.networking.k8s.io/gateway-name") }}
  {{- fail (printf "the pod %s belongs to a Gateway, for which Istio may ignore a selector: set `gateway` in place of `selector`" $pod.metadata.name) }}
{{- end }}
{{- $file := $root.Values.module.url | default "" }}
{{- if and $root.Values.enabled (hasPrefix "file://" $file) }}
  {{- $isMounted := false }}
  {{- range $proxy.volumeMounts }}
    {{- $isMounted = or $isMounted (hasPrefix (printf "file://%s/" (trimSuffix "/" .mountPath)) (print $file "/")) }}
  {{- end }}
  {{- if not $isMounted }}
    {{- fail (printf "the container istio-proxy of the pod %s has no volume with %s: add the module to the pods first, as the guide shows" $pod.metadata.name (trimPrefix "file://" $file)) }}
  {{- end }}
{{- end }}
{{- with include "idempotency.missingVariable" (list $root $proxy) }}
  {{- fail (printf "give the container istio-proxy of the pod %s the environment variable %s, from a Secret" $pod.metadata.name .) }}
{{- end }}
{{- end }}
