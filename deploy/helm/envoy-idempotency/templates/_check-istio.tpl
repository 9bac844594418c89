{{/* Takes the scan. Istio accepts a plugin that selects nothing, and says nothing. This looks for what the plugins select. */}}
{{- define "idempotency.checkIstio" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $namespace := $root.Release.Namespace }}
{{- include "idempotency.checkIstioPods" . }}
{{- $namespaceLabels := (lookup "v1" "Namespace" "" $namespace).metadata.labels | default dict }}
{{- if and (include "idempotency.storeHasSidecar" $root) (eq (get $namespaceLabels "istio-injection") "disabled") }}
  {{- fail (printf "the store needs a sidecar: remove the label istio-injection=disabled from the namespace %s" $namespace) }}
{{- end }}
{{- range $host := $values.detachedDirect }}
  {{- $parts := splitList "." $host }}
  {{- if and (hasSuffix (print ".svc." $values.clusterDomain) $host) (not (lookup "v1" "Service" (index $parts 1) (first $parts))) }}
    {{- fail (printf "correct `detachedDirect`: there is no Service %s" $host) }}
  {{- end }}
{{- end }}

{{- $services := list }}
{{- if $values.services }}
  {{- include "idempotency.checkWaypoint" $root }}
{{- end }}
{{- range $values.services }}
  {{- $service := lookup "v1" "Service" $namespace . }}
  {{- if not $service }}
    {{- fail (printf "correct `services`: the namespace %s has no Service %s" $namespace .) }}
  {{- end }}
  {{- include "idempotency.checkWaypointService" (list $ $service $namespaceLabels) }}
  {{- $services = append $services $service }}
{{- end }}

{{- if ne $values.target "istio-sidecar" }}
  {{- include "idempotency.readIstioRoutes" . }}
{{- else if $values.detached }}
  {{- $services = include "idempotency.servicesOfPod" .pod | fromJsonArray }}
{{- end }}
{{- if $values.detached }}
  {{- include "idempotency.checkDetachedOnIstio" (list . $services) }}
{{- end }}
{{- include "idempotency.checkRoutes" . }}
{{- include "idempotency.checkPrefix" . }}
{{- end }}

{{/* Takes the root and a namespace. The pods there that have the proxies' labels and have not ended, as JSON. */}}
{{- define "idempotency.proxyPods" -}}
{{- $selector := include "idempotency.proxySelector" (first .) | fromYaml }}
{{- $pods := list }}
{{- range (lookup "v1" "Pod" (last .) "").items }}
  {{- $hasEnded := or .metadata.deletionTimestamp (has .status.phase (list "Succeeded" "Failed")) }}
  {{- if and (not $hasEnded) (include "idempotency.matches" (list $selector .metadata.labels)) }}
    {{- $pods = append $pods . }}
  {{- end }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{/* Takes a pod. Its container istio-proxy, as JSON. */}}
{{- define "idempotency.istioProxy" -}}
{{- $containers := dict }}
{{- range concat .spec.containers (.spec.initContainers | default list) }}
  {{- $_ := set $containers .name . }}
{{- end }}
{{- get $containers "istio-proxy" | default dict | toJson }}
{{- end }}

{{/* Takes a pod. The Services that select it, as JSON. */}}
{{- define "idempotency.servicesOfPod" -}}
{{- $services := list }}
{{- range (lookup "v1" "Service" .metadata.namespace "").items }}
  {{- if and .spec.selector (include "idempotency.matches" (list .spec.selector $.metadata.labels)) }}
    {{- $services = append $services . }}
  {{- end }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* Takes the scan, and sets its `pods` and `pod`. */}}
{{- define "idempotency.checkIstioPods" -}}
{{- $root := .root }}
{{- $namespace := $root.Release.Namespace }}
{{- $_ := set . "pods" dict }}
{{- range include "idempotency.proxyPods" (list $root $namespace) | fromJsonArray }}
  {{- $_ := set $ "pod" . }}
  {{- $_ := set $.pods (toJson .metadata.labels) . }}
  {{- include "idempotency.checkProxy" (list $root .) }}
  {{- $account := .spec.serviceAccountName | default "default" }}
  {{- if not (has $account (include "idempotency.proxyAccounts" $root | fromJsonArray)) }}
    {{- fail (printf "add %s to `serviceAccounts`: the pod %s has it, and could not call the store" $account .metadata.name) }}
  {{- end }}
{{- else }}
  {{- fail (printf "no pod in the namespace %s has the labels %s, so nothing would be protected: correct `selector` or `gateway`, or install the chart in the proxies' namespace" $namespace (include "idempotency.proxySelector" $root | fromYaml | toJson)) }}
{{- end }}
{{- /* From Istio's root namespace, a selector applies in all others, whose proxies the store doesn't admit. */}}
{{- if and $root.Values.selector (eq $namespace "istio-system") }}
  {{- range include "idempotency.proxyPods" (list $root "") | fromJsonArray }}
    {{- if and (ne .metadata.namespace $namespace) (include "idempotency.istioProxy" . | fromJson) }}
      {{- fail (printf "from istio-system, `selector` also reaches the pod %s in the namespace %s, which could not call the store: add a label that only your proxies have" .metadata.name .metadata.namespace) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root and a selected pod. */}}
{{- define "idempotency.checkProxy" -}}
{{- $root := first . }}
{{- $pod := last . }}
{{- $proxy := include "idempotency.istioProxy" $pod | fromJson }}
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

{{/* Takes the scan, a Service, and the labels of its namespace. A Service inherits a canary only together with its waypoint. */}}
{{- define "idempotency.checkWaypointService" -}}
{{- $service := index . 1 }}
{{- $name := $service.metadata.name }}
{{- $namespace := $service.metadata.namespace }}
{{- $waypoint := (first .).root.Values.gateway }}
{{- if eq ($service.spec.clusterIP | default "") "None" }}
  {{- fail (printf "the Service %s is headless, so its requests never meet the filter: give it a cluster IP" $name) }}
{{- end }}
{{- $own := $service.metadata.labels | default dict }}
{{- $labels := last . }}
{{- range list "istio.io/use-waypoint" "istio.io/use-waypoint-canary" }}
  {{- $labels = ternary $own $labels (hasKey $own .) }}
  {{- $isOther := or (ne (get $labels .) $waypoint) (ne (get $labels (print . "-namespace") | default $namespace) $namespace) }}
  {{- if and $isOther (eq . "istio.io/use-waypoint") }}
    {{- fail (printf "requests to the Service %s don't pass the waypoint: label it istio.io/use-waypoint=%s" $name $waypoint) }}
  {{- else if and $isOther (not (has (get $labels .) (list "" "none"))) }}
    {{- $fault := printf "may send requests to the waypoint %s, which lacks the filter or its way to the store: remove the label %s" (get $labels .) . }}
    {{- include "idempotency.addFinding" (list (first $) "bypassed" $service $fault) }}
  {{- end }}
{{- end }}
{{- end }}
