{{/* Istio's part of _check-routes.tpl. An upgrade lists only what _check-detached-istio.tpl did in 0.5.0, since a denied lookup fails it. */}}
{{- define "idempotency.scanIstio" -}}
{{- $root := .root }}
{{- $isGateway := eq $root.Values.target "istio-gateway" }}
{{- $isDetachedGateway := and $isGateway $root.Values.detached }}
{{- /* 0.5.0 refused `detached` on a waypoint. */}}
{{- $readsAll := or $root.Release.IsInstall (and $root.Values.detached (not $isGateway)) }}
{{- if $isDetachedGateway }}
  {{- include "idempotency.scanEnvoyFilters" . }}
{{- end }}
{{- if $root.Capabilities.APIVersions.Has "networking.istio.io/v1/VirtualService" }}
  {{- if or $readsAll (and $isDetachedGateway (not $root.Values.gateway)) }}
    {{- include (ternary "idempotency.scanGatewayServices" "idempotency.scanWaypointServices" $isGateway) . }}
  {{- else }}
    {{- $_ := set . "unread" (append .unread "VirtualServices") }}
  {{- end }}
{{- end }}
{{- if and $root.Values.gateway ($root.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/HTTPRoute") }}
  {{- if or $readsAll $isDetachedGateway }}
    {{- include (ternary "idempotency.scanGatewayRoutes" "idempotency.scanWaypointRoutes" $isGateway) . }}
  {{- else }}
    {{- $_ := set . "unread" (append .unread "HTTPRoutes") }}
  {{- end }}
{{- end }}
{{- if $isGateway }}
  {{- include "idempotency.scanHosts" . }}
{{- end }}
{{- end }}

{{/* A pod for each set of labels among the gateway's, as JSON. */}}
{{- define "idempotency.gatewayPods" -}}
{{- $selector := include "idempotency.proxySelector" . | fromYaml }}
{{- $podsByLabels := dict }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
  {{- if include "idempotency.matches" (list $selector .metadata.labels) }}
    {{- $_ := set $podsByLabels (toJson .metadata.labels) . }}
  {{- end }}
{{- end }}
{{- toJson $podsByLabels }}
{{- end }}

{{/* Takes the scan. Istio's own clusters keep the retry guard, but a patched one may not. */}}
{{- define "idempotency.scanEnvoyFilters" -}}
{{- $root := .root }}
{{- $pods := include "idempotency.gatewayPods" $root | fromJson }}
{{- range list $root.Release.Namespace "istio-system" | uniq }}
  {{- range $filter := (lookup "networking.istio.io/v1alpha3" "EnvoyFilter" . "").items }}
    {{- $applies := false }}
    {{- range $pods }}
      {{- $applies = or $applies (include "idempotency.isForeignExtension" (list $root . $filter)) }}
    {{- end }}
    {{- range .spec.configPatches }}
      {{- if and $applies (eq .applyTo "CLUSTER") (has (dig "match" "context" "ANY" .) (list "ANY" "GATEWAY")) }}
        {{- include "idempotency.scanClusterPatch" (list $ $filter .patch) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanGatewayServices" -}}
{{- $root := .root }}
{{- $servers := list }}
{{- range $pod := include "idempotency.gatewayPods" $root | fromJson }}
  {{- $services := include "idempotency.servicesOfPod" (list $root $pod) | fromJsonArray }}
  {{- $servers = concat $servers (include "idempotency.istioServers" (list $pod $services) | fromJsonArray) }}
{{- end }}

{{- $all := (lookup "networking.istio.io/v1" "VirtualService" "" "").items }}
{{- $anyPath := list (dict "path" "" "isPrefix" true) }}
{{- $taken := list }}
{{- range $service := $all }}
  {{- $hosts := list }}
  {{- $tables := list }}
  {{- range .spec.gateways }}
    {{- $id := include "idempotency.gatewayId" (list $service .) }}
    {{- range $servers }}
      {{- if and .table (eq .id $id) }}
        {{- $shared := include "idempotency.sharedHosts" (list $service.spec.hosts .hosts) | fromJsonArray }}
        {{- $hosts = concat $hosts $shared }}
        {{- if and $shared (not .redirects) (include "idempotency.mayTake" (list $ $shared $anyPath)) }}
          {{- $tables = append $tables .table }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if and .spec.hosts $hosts }}
    {{- $before := len $.routes }}
    {{- include "idempotency.scanVirtualService" (list $ $service (uniq $hosts) $all) }}
    {{- include "idempotency.collectVirtualRewrites" (list $ $service list $all) }}
    {{- if gt (len $.routes) $before }}
      {{- $taken = concat $taken $tables }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "idempotency.scanServers" (list . $servers (uniq $taken)) }}
{{- end }}

{{/* Takes the scan, the servers of the gateway, and the route tables that covered requests take. */}}
{{- define "idempotency.scanServers" -}}
{{- $scan := first . }}
{{- $taken := last . }}
{{- include "idempotency.addInlineTables" (list $scan $taken) }}
{{- range $table := include "idempotency.routeTables" $scan.root | fromJsonArray }}
  {{- range index $ 1 }}
    {{- if and (eq .table $table) (not (has $table $taken)) }}
      {{- if and .redirects (include "idempotency.sharedHosts" (list $scan.root.Values.hosts .hosts) | fromJsonArray) }}
        {{- $fault := printf "has httpsRedirect on the route table %s, so nothing is detached there, unless a load balancer in front ends TLS: set `routeTable` to %s" $table (toJson $taken) }}
        {{- include "idempotency.addFinding" (list $scan "rule-unrouted" .gateway $fault) }}
      {{- else if $taken }}
        {{- include "idempotency.addIdleTable" (list $scan .gateway $table $taken) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanWaypointServices" -}}
{{- $root := .root }}
{{- $own := list }}
{{- range $root.Values.services }}
  {{- $short := printf "%s.%s" . $root.Release.Namespace }}
  {{- $own = concat $own (list $short (print $short ".svc") (print $short ".svc." $root.Values.clusterDomain)) }}
{{- end }}
{{- $all := (lookup "networking.istio.io/v1" "VirtualService" "" "").items }}
{{- range $service := $all }}
  {{- $hosts := list }}
  {{- range .spec.hosts }}
    {{- $hosts = append $hosts (include "idempotency.fullHost" (list $root . $service.metadata.namespace)) }}
  {{- end }}
  {{- if and $hosts (has "mesh" (.spec.gateways | default (list "mesh"))) (include "idempotency.sharedHosts" (list $own $hosts) | fromJsonArray) }}
    {{- include "idempotency.scanVirtualService" (list $ $service list $all) }}
    {{- include "idempotency.collectVirtualRewrites" (list $ $service list $all) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a VirtualService, its hosts, and the VirtualServices to which it may delegate. */}}
{{- define "idempotency.scanVirtualService" -}}
{{- $scan := first . }}
{{- $service := index . 1 }}
{{- $hosts := index . 2 }}
{{- $isShadowed := false }}
{{- range $number, $route := $service.spec.http }}
  {{- $matches := list }}
  {{- $takesAll := false }}
  {{- range .match | default (list dict) }}
    {{- $match := include "idempotency.pathMatch" (.uri | default dict) | fromJson }}
    {{- $matches = append $matches (set $match "method" (dig "method" "exact" "" .)) }}
    {{- $isPlain := not (or (omit . "uri" "name" "ignoreUriCase") (omit (.uri | default dict) "prefix")) }}
    {{- $takesAll = or $takesAll (and $isPlain (include "idempotency.takesAllPaths" (list $scan $match.path ""))) }}
  {{- end }}

  {{- if and (or .route .delegate) (include "idempotency.mayTake" (list $scan list $matches)) }}
    {{- $isCovered := include "idempotency.mayTake" (list $scan $hosts $matches) }}
    {{- if $isCovered }}
      {{- $gap := include "idempotency.routeGap" (list $scan $hosts $matches) }}
      {{- include "idempotency.scanVirtualRoute" (list $scan $service $number $gap $isShadowed) }}
    {{- end }}
    {{- $backends := list }}
    {{- range .route }}
      {{- $backends = append $backends (include "idempotency.fullHost" (list $scan.root .destination.host $service.metadata.namespace)) }}
    {{- end }}
    {{- if not $isShadowed }}
      {{- $_ := set $scan "routes" (append $scan.routes (dict "resource" $service "hosts" $hosts "backends" $backends "isCovered" $isCovered)) }}
    {{- end }}
    {{- with $delegate := .delegate }}
      {{- range last $ }}
        {{- if and (eq .metadata.name $delegate.name) (eq .metadata.namespace ($delegate.namespace | default $service.metadata.namespace)) }}
          {{- include "idempotency.scanVirtualService" (list $scan . $hosts list) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $isShadowed = or $isShadowed (not (empty $takesAll)) }}
{{- end }}
{{- end }}

{{/*
Takes the scan, a VirtualService, the number of one of its routes, why that lacks the retry guard, and whether an earlier one takes
all paths of the rules.
*/}}
{{- define "idempotency.scanVirtualRoute" -}}
{{- $scan := first . }}
{{- $service := index . 1 }}
{{- $route := index $service.spec.http (index . 2) }}
{{- $place := printf "spec.http[%d]" (index . 2) }}
{{- $gap := index . 3 }}
{{- $isShadowed := last . }}
{{- $changes := list $route.headers }}
{{- range $route.route }}
  {{- $changes = append $changes .headers }}
{{- end }}
{{- include "idempotency.scanRetryHeaders" (list $scan $service $place $changes) }}

{{- $retries := $route.retries | default dict }}
{{- if gt (int $retries.attempts) 0 }}
  {{- $why := ternary ". An earlier route has the covered paths, but this one gets their other spellings" "" $isShadowed }}
  {{- with include "idempotency.unsafeRetries" (list ($retries.retryOn | default "" | toString | nospace | splitList ",") $gap) }}
    {{- $fault := printf "has %s in %s.retries.retryOn, %s: set it to \"connect-failure,refused-stream\"%s" . $place (include "idempotency.resends" $gap) $why }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $service $fault) }}
  {{- end }}
  {{- if $retries.perTryTimeout }}
    {{- $fault := printf "has %s.retries.perTryTimeout, which gives up a try that may be running: remove it%s" $place $why }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $service $fault) }}
  {{- end }}
{{- end }}
{{- if and (or $route.mirror $route.mirrors) (not $isShadowed) }}
  {{- include "idempotency.addMirror" (list $scan $service $place) }}
{{- end }}
{{- end }}

{{/* The cluster's HTTPRoutes, and its GRPCRoutes if a rule protects calls, as JSON. */}}
{{- define "idempotency.gatewayApiRoutes" -}}
{{- $routes := (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items | default list }}
{{- if and (include "idempotency.grpc" .) (.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/GRPCRoute") }}
  {{- $routes = concat $routes ((lookup "gateway.networking.k8s.io/v1" "GRPCRoute" "" "").items | default list) }}
{{- end }}
{{- toJson ($routes | default list) }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanGatewayRoutes" -}}
{{- $root := .root }}
{{- with $gateway := lookup "gateway.networking.k8s.io/v1" "Gateway" $root.Release.Namespace $root.Values.gateway }}
  {{- range include "idempotency.gatewayApiRoutes" $root | fromJsonArray }}
    {{- $attachment := include "idempotency.attachment" (list . $gateway) | fromJson }}
    {{- if $attachment.listeners }}
      {{- include "idempotency.scanHttpRoute" (list $ . $attachment true) }}
    {{- end }}
  {{- end }}
  {{- $tables := dict }}
  {{- range .spec.listeners }}
    {{- $listener := .name }}
    {{- with include "idempotency.istioTables" (list $root .) | fromJsonArray }}
      {{- $_ := set $tables (first .) (dict "names" . "listeners" (append (dig (first .) "listeners" list $tables) $listener)) }}
    {{- end }}
  {{- end }}
  {{- $sorted := list }}
  {{- range $tables }}
    {{- $sorted = append $sorted . }}
  {{- end }}
  {{- /* The calls of a GRPCRoute may take a table. */}}
  {{- include "idempotency.scanListeners" (list $ $gateway $sorted (not (include "idempotency.grpc" $root))) }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanWaypointRoutes" -}}
{{- $root := .root }}
{{- range $route := include "idempotency.gatewayApiRoutes" $root | fromJsonArray }}
  {{- range .spec.parentRefs }}
    {{- $names := ternary $root.Values.services (list $root.Values.gateway) (eq (.kind | default "") "Service") }}
    {{- if and (has .name $names) (eq (.namespace | default $route.metadata.namespace) $root.Release.Namespace) }}
      {{- include "idempotency.scanHttpRoute" (list $ $route dict true) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
