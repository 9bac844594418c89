{{/* Istio's part of _check-routes.tpl. An upgrade lists only what _check-detached-istio.tpl did in 0.5.0, since a denied lookup fails it. */}}
{{- define "idempotency.scanIstio" -}}
{{- $root := .root }}
{{- $isGateway := eq $root.Values.target "istio-gateway" }}
{{- $isDetachedGateway := and $isGateway $root.Values.detached }}
{{- if $root.Capabilities.APIVersions.Has "networking.istio.io/v1/VirtualService" }}
  {{- if or $root.Release.IsInstall (and $isDetachedGateway (not $root.Values.gateway)) }}
    {{- include (ternary "idempotency.scanGatewayServices" "idempotency.scanWaypointServices" $isGateway) . }}
  {{- else }}
    {{- $_ := set . "unread" (append .unread "VirtualServices") }}
  {{- end }}
{{- end }}
{{- if and $root.Values.gateway ($root.Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/HTTPRoute") }}
  {{- if or $root.Release.IsInstall $isDetachedGateway }}
    {{- include (ternary "idempotency.scanGatewayRoutes" "idempotency.scanWaypointRoutes" $isGateway) . }}
  {{- else }}
    {{- $_ := set . "unread" (append .unread "HTTPRoutes") }}
  {{- end }}
{{- end }}
{{- if $isGateway }}
  {{- include "idempotency.scanHosts" . }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanGatewayServices" -}}
{{- $root := .root }}
{{- $selector := include "idempotency.proxySelector" $root | fromYaml }}
{{- $podsByLabels := dict }}
{{- range (lookup "v1" "Pod" $root.Release.Namespace "").items }}
  {{- if include "idempotency.matches" (list $selector .metadata.labels) }}
    {{- $_ := set $podsByLabels (toJson .metadata.labels) . }}
  {{- end }}
{{- end }}
{{- $servers := list }}
{{- range $pod := $podsByLabels }}
  {{- $services := include "idempotency.servicesOfPod" (list $root $pod) | fromJsonArray }}
  {{- $servers = concat $servers (include "idempotency.istioServers" (list $pod $services) | fromJsonArray) }}
{{- end }}

{{- $all := (lookup "networking.istio.io/v1" "VirtualService" "" "").items }}
{{- range $service := $all }}
  {{- $hosts := list }}
  {{- range .spec.gateways }}
    {{- $id := include "idempotency.gatewayId" (list $service .) }}
    {{- range $servers }}
      {{- if and .table (eq .id $id) }}
        {{- $hosts = concat $hosts (include "idempotency.sharedHosts" (list $service.spec.hosts .hosts) | fromJsonArray) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if and .spec.hosts $hosts }}
    {{- include "idempotency.scanVirtualService" (list $ $service (uniq $hosts) $all) }}
  {{- end }}
{{- end }}
{{- include "idempotency.scanRedirects" (list . $servers) }}
{{- end }}

{{/* Takes the scan, and the servers of the gateway. */}}
{{- define "idempotency.scanRedirects" -}}
{{- $scan := first . }}
{{- $values := $scan.root.Values }}
{{- $redirecting := dict }}
{{- $forwarding := list }}
{{- range last . }}
  {{- if and .table (include "idempotency.sharedHosts" (list $values.hosts .hosts) | fromJsonArray) }}
    {{- if not .redirects }}
      {{- $forwarding = append $forwarding .table }}
    {{- else if eq .table ($values.routeTable | default "") }}
      {{- $redirecting = .gateway }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and $redirecting (not (has $values.routeTable $forwarding)) }}
  {{- $fault := printf "has httpsRedirect on the route table %s, so nothing is detached, unless a load balancer in front ends TLS: set `routeTable` to one of %s" $values.routeTable (uniq $forwarding | toJson) }}
  {{- include "idempotency.addFinding" (list $scan "rule-unrouted" $redirecting $fault) }}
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
      {{- include "idempotency.scanVirtualRoute" (list $scan $service $number $isShadowed) }}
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

{{/* Takes the scan, a VirtualService, the number of one of its routes, and whether an earlier one takes all paths of the rules. */}}
{{- define "idempotency.scanVirtualRoute" -}}
{{- $scan := first . }}
{{- $service := index . 1 }}
{{- $route := index $service.spec.http (index . 2) }}
{{- $place := printf "spec.http[%d]" (index . 2) }}
{{- $isShadowed := last . }}
{{- $retries := $route.retries | default dict }}
{{- if gt (int $retries.attempts) 0 }}
  {{- $why := ternary ". An earlier route has the covered paths, but this one gets their other spellings" "" $isShadowed }}
  {{- with include "idempotency.unsafeRetries" ($retries.retryOn | default "" | toString | nospace | splitList ",") }}
    {{- $fault := printf "has %s in %s.retries.retryOn, which resends requests that may have run: set it to \"connect-failure,refused-stream\"%s" . $place $why }}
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

{{/* Takes the scan. */}}
{{- define "idempotency.scanGatewayRoutes" -}}
{{- $root := .root }}
{{- with $gateway := lookup "gateway.networking.k8s.io/v1" "Gateway" $root.Release.Namespace $root.Values.gateway }}
  {{- range (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items }}
    {{- $attachment := include "idempotency.attachment" (list . $gateway) | fromJson }}
    {{- if $attachment.listeners }}
      {{- include "idempotency.scanHttpRoute" (list $ . $attachment true) }}
    {{- end }}
  {{- end }}
  {{- $listeners := list }}
  {{- range .spec.listeners }}
    {{- if has $root.Values.routeTable (include "idempotency.istioTables" (list $root .) | fromJsonArray) }}
      {{- $listeners = append $listeners .name }}
    {{- end }}
  {{- end }}
  {{- /* The calls of a GRPCRoute may take the table. */}}
  {{- if not (include "idempotency.grpc" $root) }}
    {{- include "idempotency.scanListeners" (list $ $gateway $listeners) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.scanWaypointRoutes" -}}
{{- $root := .root }}
{{- range $route := (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items }}
  {{- range .spec.parentRefs }}
    {{- $names := ternary $root.Values.services (list $root.Values.gateway) (eq (.kind | default "") "Service") }}
    {{- if and (has .name $names) (eq (.namespace | default $route.metadata.namespace) $root.Release.Namespace) }}
      {{- include "idempotency.scanHttpRoute" (list $ $route dict true) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. Finds the hosts outside `hosts` on which a covered path reaches a protected backend. */}}
{{- define "idempotency.scanHosts" -}}
{{- range $route := .routes }}
  {{- with $backend := include "idempotency.sharedBackend" (list $ $route) }}
    {{- range $host := $route.hosts }}
      {{- $isWithin := false }}
      {{- range $.rules }}
        {{- $isWithin = or $isWithin (has $host (include "idempotency.sharedHosts" (list .hosts (list $host)) | fromJsonArray)) }}
      {{- end }}
      {{- if not $isWithin }}
        {{- $fault := printf "leads a covered path of the host %s to %s unprotected: add that host to `hosts`, or take it from the route" $host $backend }}
        {{- include "idempotency.addFinding" (list $ "rule-hosts" $route.resource $fault) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
