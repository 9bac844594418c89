{{/* Istio's part of _check-detached.tpl. Takes the root, and a pod of the proxies. */}}
{{- define "idempotency.checkDetachedOnIstio" -}}
{{- $root := first . }}
{{- $pod := last . }}
{{- $services := include "idempotency.servicesOfPod" . | fromJsonArray }}
{{- if eq $root.Values.target "istio-sidecar" }}
  {{- include "idempotency.checkDeclaredPorts" $services }}
  {{- include "idempotency.checkInboundProtocol" (list $root $pod $services) }}
{{- else if eq $root.Values.target "istio-waypoint" }}
  {{- include "idempotency.checkDetachedOnWaypoint" $root }}
{{- else if $root.Values.gateway }}
  {{- include "idempotency.checkHttpRoutes" $root }}
{{- else }}
  {{- include "idempotency.checkVirtualServices" (list $root $pod $services) }}
{{- end }}
{{- range list $root.Release.Namespace "istio-system" | uniq }}
  {{- include "idempotency.checkLaterFilters" (list $root $pod .) }}
{{- end }}
{{- end }}

{{/* Takes the root and a pod. The Services that select it, as JSON. */}}
{{- define "idempotency.servicesOfPod" -}}
{{- $root := first . }}
{{- $pod := last . }}
{{- $services := list }}
{{- range (lookup "v1" "Service" $root.Release.Namespace "").items }}
  {{- if and .spec.selector (include "idempotency.matches" (list .spec.selector $pod.metadata.labels)) }}
    {{- $services = append $services . }}
  {{- end }}
{{- end }}
{{- toJson $services }}
{{- end }}

{{/* Takes Services. */}}
{{- define "idempotency.checkDeclaredPorts" -}}
{{- range $service := . }}
  {{- range .spec.ports }}
    {{- $isDeclared := regexMatch "^((http|http2|https|grpc|grpc-web|tcp|tls|mongo|mysql|redis|udp)(-|$)|kubernetes.io/h2c$)" (.appProtocol | default .name | default "" | lower) }}
    {{- if and (not $isDeclared) (eq (.protocol | default "TCP") "TCP") }}
      {{- include "idempotency.refuseDetached" (list $service (printf "give its port %d an appProtocol that Istio knows, such as http. Without one, Istio would call the service over the HTTP/1.1 of the execution listener" (int .port))) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, a pod with a sidecar, and the Services that select it. */}}
{{- define "idempotency.checkInboundProtocol" -}}
{{- $root := first . }}
{{- $hosts := dict }}
{{- range last . }}
  {{- $_ := set $hosts (include "idempotency.fullHost" (list $root .metadata.name .metadata.namespace)) true }}
{{- end }}
{{- include "idempotency.checkDestinationRules" (list $root $hosts "useClientProtocol") }}
{{- range (lookup "networking.istio.io/v1" "Sidecar" $root.Release.Namespace "").items }}
  {{- if and (contains "\"useClientProtocol\":true" (toJson .spec)) (include "idempotency.isForeignExtension" (list $root (index $ 1) .)) }}
    {{- include "idempotency.refuseDetached" (list . "its useClientProtocol needs the client's connection, which the execution listener lacks") }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, a host, and the namespace that completes a short one. */}}
{{- define "idempotency.fullHost" -}}
{{- $host := index . 1 }}
{{- if regexMatch "[.*]" $host }}{{ $host }}{{ else }}{{ $host }}.{{ last . }}.svc.{{ (first .).Values.clusterDomain }}{{ end }}
{{- end }}

{{/* Takes a pod of the gateway, and the Services that select it. The servers of Istio's Gateways on it, as JSON. */}}
{{- define "idempotency.istioServers" -}}
{{- $pod := first . }}
{{- $targetPorts := dict }}
{{- range last . }}
  {{- range .spec.ports }}
    {{- $port := . }}
    {{- $_ := set $targetPorts (toString .port) (.targetPort | default .port) }}
    {{- range $pod.spec.containers }}
      {{- range .ports }}
        {{- if eq (.name | default "") (toString $port.targetPort) }}
          {{- $_ := set $targetPorts (toString $port.port) .containerPort }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $servers := list }}
{{- range $gateway := (lookup "networking.istio.io/v1" "Gateway" "" "").items }}
  {{- if include "idempotency.matches" (list (.spec.selector | default dict) $pod.metadata.labels) }}
    {{- range .spec.servers }}
      {{- $bind := ternary (print "." .bind) "" (hasKey . "bind") }}
      {{- $table := "" }}
      {{- if eq (upper .port.protocol) "HTTPS" }}
        {{- $table = printf "https.%d.%s.%s.%s%s" (int .port.number) .port.name $gateway.metadata.name $gateway.metadata.namespace $bind }}
      {{- else if regexMatch "^(HTTP|GRPC)" (upper .port.protocol) }}
        {{- $table = printf "http.%d%s" (get $targetPorts (toString .port.number) | default .port.number | int) $bind }}
      {{- end }}
      {{- $hosts := list }}
      {{- range .hosts }}
        {{- $hosts = append $hosts (splitList "/" . | last) }}
      {{- end }}
      {{- $server := dict "table" $table "hosts" $hosts "redirects" (and (hasPrefix "http." $table) (dig "tls" "httpsRedirect" false .)) }}
      {{- $_ := set $server "gateway" (dict "kind" "Gateway" "metadata" (pick $gateway.metadata "namespace" "name")) }}
      {{- $_ := set $server "id" (printf "%s/%s" $gateway.metadata.namespace $gateway.metadata.name) }}
      {{- $servers = append $servers $server }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $servers }}
{{- end }}

{{/* Takes a VirtualService and one of its `gateways`. That Gateway's NAMESPACE/NAME. */}}
{{- define "idempotency.gatewayId" -}}
{{- $namespace := (first .).metadata.namespace }}
{{- $name := last . }}
{{- /* Istio also takes NAME.NAMESPACE, and the full name of a host. */}}
{{- $parts := append (splitList "." $name) $namespace }}
{{- ternary $name (printf "%s/%s" (index $parts 1) (first $parts)) (contains "/" $name) | replace "./" (print $namespace "/") }}
{{- end }}

{{/* Takes the root, a pod of the gateway, and the Services that select it. */}}
{{- define "idempotency.checkVirtualServices" -}}
{{- $root := first . }}
{{- $tables := list }}
{{- $gateways := list }}
{{- range include "idempotency.istioServers" (rest .) | fromJsonArray }}
  {{- $tables = append $tables .table | compact }}
  {{- $gateways = append $gateways .id }}
{{- end }}
{{- include "idempotency.checkRouteTable" (list $root $tables) }}
{{- $backends := dict }}
{{- range $service := (lookup "networking.istio.io/v1" "VirtualService" "" "").items }}
  {{- range .spec.gateways }}
    {{- $gateway := include "idempotency.gatewayId" (list $service .) }}
    {{- if and (has $gateway $gateways) (include "idempotency.mayServe" (list $root $service.spec.hosts)) }}
      {{- include "idempotency.checkVirtualRoutes" (list $root $service $backends) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "idempotency.checkDestinationRules" (list $root $backends "useSourceIp|useClientProtocol|proxyProtocol") }}
{{- end }}

{{/* Takes the root, a VirtualService, and a dict to which it adds the hosts of the backends. */}}
{{- define "idempotency.checkVirtualRoutes" -}}
{{- $root := first . }}
{{- $service := index . 1 }}
{{- $backends := last . }}
{{- range $service.spec.http }}
  {{- $paths := list }}
  {{- range .match }}
    {{- $paths = append $paths (dict "path" (dig "uri" "prefix" (dig "uri" "exact" "" .) .) "method" (dig "method" "exact" "" .)) }}
  {{- end }}
  {{- if include "idempotency.mayCover" (list $root $paths) }}
    {{- include "idempotency.checkFormats" (list $service .) }}
    {{- if contains "@request.auth.claims" (toJson .match) }}
      {{- include "idempotency.refuseDetached" (list $service "it matches on a claim, which the execution listener lacks. Match on a header of outputClaimToHeaders") }}
    {{- end }}
    {{- range .route }}
      {{- $_ := set $backends (include "idempotency.fullHost" (list $root .destination.host $service.metadata.namespace)) true }}
    {{- end }}
    {{- /* Only a VirtualService with hosts can delegate, so this ends. */}}
    {{- if and .delegate $service.spec.hosts }}
      {{- with lookup "networking.istio.io/v1" "VirtualService" (.delegate.namespace | default $service.metadata.namespace) .delegate.name }}
        {{- if not .spec.hosts }}
          {{- include "idempotency.checkVirtualRoutes" (list $root . $backends) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, and a listener of its Gateway. The names that its route table may have, as JSON. */}}
{{- define "idempotency.istioTables" -}}
{{- $root := first . }}
{{- $listener := last . }}
{{- $tables := list }}
{{- if eq $listener.protocol "HTTP" }}
  {{- $tables = list (printf "http.%d" (int $listener.port)) }}
{{- else if eq $listener.protocol "HTTPS" }}
  {{- $table := printf "https.%d.default.%s~istio-autogenerated-k8s-gateway~%s.%s" (int $listener.port) $root.Values.gateway $listener.name $root.Release.Namespace }}
  {{- $tables = list $table }}
{{- end }}
{{- include "idempotency.tableSpellings" $tables }}
{{- end }}

{{/*
Takes route tables. Each name that they may have, as JSON. For an HTTPS listener of the Gateway API, earlier versions of Istio write
a hyphen for each tilde. Istio serves an empty table under the name that it doesn't use.
*/}}
{{- define "idempotency.tableSpellings" -}}
{{- $names := list }}
{{- range . }}
  {{- $withTildes := replace "-istio-autogenerated-k8s-gateway-" "~istio-autogenerated-k8s-gateway~" . }}
  {{- $names = concat $names (list $withTildes (replace "~" "-" $withTildes)) }}
{{- end }}
{{- uniq $names | toJson }}
{{- end }}

{{- define "idempotency.checkHttpRoutes" -}}
{{- $namespace := .Release.Namespace }}
{{- $name := .Values.gateway }}
{{- $tables := list }}
{{- range dig "spec" "listeners" list (lookup "gateway.networking.k8s.io/v1" "Gateway" $namespace $name) }}
  {{- $tables = concat $tables (include "idempotency.istioTables" (list $ .) | fromJsonArray) }}
{{- end }}
{{- include "idempotency.checkRouteTable" (list . $tables) }}
{{- $backends := dict }}
{{- range $kind := list "HTTPRoute" "GRPCRoute" }}
  {{- range $route := (lookup "gateway.networking.k8s.io/v1" $kind "" "").items }}
    {{- range .spec.parentRefs }}
      {{- if and (eq .name $name) (eq (.namespace | default $route.metadata.namespace) $namespace) (include "idempotency.mayServe" (list $ $route.spec.hostnames)) }}
        {{- include "idempotency.checkDetachedRoute" (list $ $route) }}
        {{- range $route.spec.rules }}
          {{- range .backendRefs }}
            {{- $_ := set $backends (include "idempotency.fullHost" (list $ .name (.namespace | default $route.metadata.namespace))) true }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "idempotency.checkDestinationRules" (list . $backends "useSourceIp|useClientProtocol|proxyProtocol") }}
{{- end }}

{{/* Takes the root, a dict with the full hosts of the backends, and a pattern of the settings to refuse. */}}
{{- define "idempotency.checkDestinationRules" -}}
{{- range $rule := (lookup "networking.istio.io/v1" "DestinationRule" "" "").items }}
  {{- $own := include "idempotency.fullHost" (list (first $) .spec.host .metadata.namespace) }}
  {{- $setting := regexFind (printf "\"(%s)\":[t{]" (last $)) (toJson .spec) | regexFind "[A-Za-z]+" }}
  {{- range keys (index $ 1) }}
    {{- if and $setting (or (eq . $own) (and (hasPrefix "*" $own) (hasSuffix (trimPrefix "*" $own) .))) }}
      {{- include "idempotency.refuseDetached" (list $rule (printf "its %s needs the client's connection, which the execution listener lacks" $setting)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, a pod of the proxies, and a namespace whose extensions may select it. */}}
{{- define "idempotency.checkLaterFilters" -}}
{{- $root := first . }}
{{- $pod := index . 1 }}
{{- $namespace := last . }}
{{- $isGateway := eq $root.Values.target "istio-gateway" }}
{{- $skipped := "it is behind the filter, and would be skipped" }}
{{- range $kind := list "WasmPlugin" "TrafficExtension" }}
  {{- if $root.Capabilities.APIVersions.Has (print "extensions.istio.io/v1alpha1/" $kind) }}
    {{- range (lookup "extensions.istio.io/v1alpha1" $kind $namespace "").items }}
      {{- $isLater := and (hasPrefix "UNSPECIFIED" (.spec.phase | default "UNSPECIFIED")) (le (int (.spec.priority | default 0)) (int $root.Values.istio.priority)) }}
      {{- $isOutbound := and (not $isGateway) .spec.match (not (regexMatch "SERVER|[{]\"ports" (toJson .spec.match))) }}
      {{- if and $isLater (not $isOutbound) (not (contains "\"NETWORK\"" (toJson .spec))) (include "idempotency.isForeignExtension" (list $root $pod .)) }}
        {{- include "idempotency.refuseDetached" (list . (printf "%s. Give it a priority above %d" $skipped (add1 $root.Values.istio.priority))) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $filter := (lookup "networking.istio.io/v1alpha3" "EnvoyFilter" $namespace "").items }}
  {{- if include "idempotency.isForeignExtension" (list $root $pod .) }}
    {{- range .spec.configPatches }}
      {{- if has (dig "match" "context" "ANY" .) (list "ANY" (ternary "GATEWAY" "SIDECAR_INBOUND" $isGateway)) }}
        {{- $operation := dig "patch" "operation" "" . }}
        {{- $beside := dig "match" "listener" "filterChain" "filter" "subFilter" "name" "" . }}
        {{- $isLater := or
          (and (eq $operation "ADD") (not (has (.patch.filterClass | default "") (list "AUTHN" "AUTHZ"))))
          (and (eq $operation "INSERT_AFTER") (not $beside))
          (and (has $operation (list "INSERT_BEFORE" "INSERT_AFTER")) (regexMatch "[.](router|cors|fault|grpc_stats|grpc_web|stats|alpn)$|^waypoint_upstream_peer_metadata$" $beside)) }}
        {{- if and (eq .applyTo "HTTP_FILTER") $isLater }}
          {{- include "idempotency.refuseDetached" (list $filter (printf "%s. Insert it with INSERT_FIRST, or next to a filter of authorization" $skipped)) }}
        {{- else if has .applyTo (list "HTTP_ROUTE" "VIRTUAL_HOST" "ROUTE_CONFIGURATION") }}
          {{- if $isGateway }}
            {{- include "idempotency.checkFormats" (list $filter .patch) }}
          {{- else if and (eq $operation "MERGE") (regexMatch "(?i)headers_?to_?(add|remove)|rewrite|cluster" (toJson (omit (.patch.value | default dict) "typed_per_filter_config" "typedPerFilterConfig"))) }}
            {{- include "idempotency.refuseDetached" (list $filter "it changes an inbound route, and the execution listener has Istio's own") }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, a pod and an extension. Not empty if that selects the pod, and is no part of a release of this chart. */}}
{{- define "idempotency.isForeignExtension" -}}
{{- $root := first . }}
{{- $extension := last . }}
{{- $spec := $extension.spec }}
{{- if ne (dig "metadata" "labels" "app.kubernetes.io/name" "" $extension) $root.Chart.Name }}
  {{- if eq $root.Values.target "istio-waypoint" }}
    {{- include "idempotency.targetsWaypoint" (list $root $extension) }}
  {{- else if or $spec.targetRefs $spec.targetRef }}
    {{- include "idempotency.targets" (list $extension (dict "kind" "Gateway" "metadata" (dict "name" $root.Values.gateway))) }}
  {{- else }}
    {{- $selector := dig "workloadSelector" "labels" (dig "selector" "matchLabels" dict $spec) $spec }}
    {{- include "idempotency.matches" (list $selector (index . 1).metadata.labels) }}
  {{- end }}
{{- end }}
{{- end }}
