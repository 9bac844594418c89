{{/* Istio's part of _check-detached.tpl. Takes the scan, and the Services of the sidecars or the waypoint. */}}
{{- define "idempotency.checkDetachedOnIstio" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $lost := get $scan.lists.lostInDestinationRules $root.Values.target }}
{{- include "idempotency.checkDeclaredPorts" . }}
{{- $strictByBackend := dict }}
{{- range last . }}
  {{- $_ := set $strictByBackend (include "idempotency.fullHost" (list $root .metadata.name .metadata.namespace)) true }}
{{- end }}

{{- /* A waypoint's routes need no check, because their requests run inline. */}}
{{- if eq $root.Values.target "istio-gateway" }}
  {{- include "idempotency.checkDetachedRoutes" $scan }}
  {{- range $route := $scan.routes }}
    {{- if or .isDetached (and .isStrict $root.Values.gateway) }}
      {{- range .backends }}
        {{- $_ := set $strictByBackend . (or $route.isStrict (get $strictByBackend .)) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- else if eq $root.Values.target "istio-sidecar" }}
  {{- range (lookup "networking.istio.io/v1" "Sidecar" $root.Release.Namespace "").items }}
    {{- if include "idempotency.isForeignExtension" (list $root . $scan.pods) }}
      {{- include "idempotency.checkSettings" (list $scan . (include "idempotency.isForeignExtension" (list $root . (list $scan.pod))) .spec $lost) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range $rule := (lookup "networking.istio.io/v1" "DestinationRule" "" "").items }}
  {{- $host := include "idempotency.fullHost" (list $root .spec.host .metadata.namespace) }}
  {{- range $backend, $isStrict := $strictByBackend }}
    {{- if has $backend (include "idempotency.sharedNames" (list (list $host) (list $backend)) | fromJsonArray) }}
      {{- include "idempotency.checkSettings" (list $scan $rule $isStrict $rule.spec $lost) }}
      {{- include "idempotency.checkFields" (list $scan $rule "spec" $rule.spec) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range list "extensions.istio.io/v1alpha1/WasmPlugin" "extensions.istio.io/v1alpha1/TrafficExtension" "networking.istio.io/v1alpha3/EnvoyFilter" }}
  {{- range include "idempotency.list" (list $scan . $root.Release.Namespace "istio-system") | fromJsonArray }}
    {{- if include "idempotency.isForeignExtension" (list $root . $scan.pods) }}
      {{- $isStrict := include "idempotency.isForeignExtension" (list $root . (list $scan.pod)) }}
      {{- include (ternary "idempotency.checkPatches" "idempotency.checkPlugin" (eq .kind "EnvoyFilter")) (list $scan . $isStrict) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan and Services. */}}
{{- define "idempotency.checkDeclaredPorts" -}}
{{- $pattern := printf "^(%s)(-|$)" (join "|" (first .).lists.portProtocols) }}
{{- range $service := last . }}
  {{- range .spec.ports }}
    {{- if and (eq (.protocol | default "TCP") "TCP") (not (regexMatch $pattern (.appProtocol | default .name | default "" | lower))) }}
      {{- $loss := printf "give its port %d an appProtocol that Istio knows, such as http. Without one, Istio would call the service over the HTTP/1.1 of the execution listener" (int .port) }}
      {{- include "idempotency.addLoss" (list (first $) $service true $loss) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a WasmPlugin or a TrafficExtension of the proxies, and whether to be strict. */}}
{{- define "idempotency.checkPlugin" -}}
{{- $values := (first .).root.Values }}
{{- $spec := (index . 1).spec }}
{{- $isLater := and (hasPrefix "UNSPECIFIED" ($spec.phase | default "UNSPECIFIED")) (le (int ($spec.priority | default 0)) (int $values.istio.priority)) }}
{{- $isOutbound := and (ne $values.target "istio-gateway") $spec.match (not (regexMatch "SERVER|[{]\"ports" (toJson $spec.match))) }}
{{- if and $isLater (not $isOutbound) (not (contains "\"NETWORK\"" (toJson $spec))) }}
  {{- include "idempotency.addLoss" (append . (printf "it is behind the filter, and would be skipped. Give it a priority above %d, unless it changes a header of the scope or the key" (add1 $values.istio.priority))) }}
{{- end }}
{{- end }}

{{/* Takes the scan, an EnvoyFilter of the proxies, and whether to be strict. */}}
{{- define "idempotency.checkPatches" -}}
{{- $scan := first . }}
{{- $isGateway := eq $scan.root.Values.target "istio-gateway" }}
{{- $lastFilters := printf "(%s)$" (join "|" $scan.lists.lastFilters | replace "." "[.]") }}
{{- range (index . 1).spec.configPatches }}
  {{- if has (dig "match" "context" "ANY" .) (list "ANY" (ternary "GATEWAY" "SIDECAR_INBOUND" $isGateway)) }}
    {{- $operation := dig "patch" "operation" "" . }}
    {{- $beside := dig "match" "listener" "filterChain" "filter" "subFilter" "name" "" . }}
    {{- $isLater := or
      (and (eq $operation "ADD") (not (has (.patch.filterClass | default "") (list "AUTHN" "AUTHZ"))))
      (and (eq $operation "INSERT_AFTER") (not $beside))
      (and (has $operation (list "INSERT_BEFORE" "INSERT_AFTER")) (regexMatch $lastFilters $beside)) }}
    {{- if and (eq .applyTo "HTTP_FILTER") $isLater }}
      {{- include "idempotency.addLoss" (append $ "it is behind the filter, and would be skipped. Insert it with operation: ADD and filterClass: AUTHZ, unless it changes a header of the scope or the key") }}
    {{- else if and (eq .applyTo "CLUSTER") $isGateway }}
      {{- include "idempotency.checkClusterPatch" (list $scan (index $ 1) .patch) }}
    {{- else if has .applyTo (list "HTTP_ROUTE" "VIRTUAL_HOST" "ROUTE_CONFIGURATION") }}
      {{- if $isGateway }}
        {{- include "idempotency.checkFormats" (append $ .patch) }}
      {{- else if and (eq $operation "MERGE") (regexMatch "(?i)headers_?to_?(add|remove)|rewrite|cluster" (toJson (omit (.patch.value | default dict) "typed_per_filter_config" "typedPerFilterConfig"))) }}
        {{- include "idempotency.addLoss" (append $ "it changes an inbound route, and the execution listener has Istio's own") }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, an extension, and pods. Not empty if it applies to one, and is of no release of this chart. A waypoint ignores selectors. */}}
{{- define "idempotency.isForeignExtension" -}}
{{- $root := first . }}
{{- $extension := index . 1 }}
{{- $spec := $extension.spec }}
{{- $namespace := $extension.metadata.namespace }}
{{- if ne (dig "metadata" "labels" "app.kubernetes.io/name" "" $extension) $root.Chart.Name }}
  {{- $targets := list }}
  {{- if eq $root.Values.target "istio-waypoint" }}
    {{- $targets = list (list "GatewayClass" $namespace "istio-waypoint") (list "Gateway" $root.Release.Namespace $root.Values.gateway) }}
    {{- range $root.Values.services }}
      {{- $targets = append $targets (list "Service" $root.Release.Namespace .) }}
    {{- end }}
  {{- else if or $spec.targetRefs $spec.targetRef }}
    {{- $targets = list (list "Gateway" $namespace $root.Values.gateway) }}
  {{- else }}
    {{- range last . }}
      {{- include "idempotency.matches" (list (dig "workloadSelector" "labels" (dig "selector" "matchLabels" dict $spec) $spec) .metadata.labels) }}
    {{- end }}
  {{- end }}
  {{- range $targets }}
    {{- include "idempotency.targets" (list $extension (dict "kind" (first .) "metadata" (dict "namespace" (index . 1) "name" (last .))) "*") }}
  {{- end }}
{{- end }}
{{- end }}
