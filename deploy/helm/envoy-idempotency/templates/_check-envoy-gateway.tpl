{{/* Takes the scan. Reads Envoy Gateway's resources, and has them checked. */}}
{{- define "idempotency.checkEnvoyGateway" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $namespace := include "idempotency.gatewayNamespace" $root }}
{{- $_ := set . "gateway" (lookup "gateway.networking.k8s.io/v1" "Gateway" $namespace $values.gateway) }}
{{- if not .gateway }}
  {{- fail (printf "the namespace %s has no Gateway %s: correct `gateway` or `envoyGateway.gatewayNamespace`" $namespace $values.gateway) }}
{{- end }}
{{- range $kind, $names := dict "HTTPRoute" $values.routes "GRPCRoute" $values.grpcRoutes }}
  {{- range $names }}
    {{- include "idempotency.readListedRoute" (list $ $kind .) }}
  {{- end }}
{{- end }}
{{- $isWhole := not (empty (include "idempotency.isWholeGateway" $root)) }}
{{- if or .rules (and $isWhole (or $values.detached (include "idempotency.lua" $root))) }}
  {{- include "idempotency.readUnlistedRoutes" . }}
{{- end }}
{{- include "idempotency.readEnvoyGatewayTables" . }}

{{- $api := "gateway.envoyproxy.io/v1alpha1/" }}
{{- $namespaces := ternary (list "") (list $namespace $root.Release.Namespace) $isWhole }}
{{- range include "idempotency.list" (concat (list . (print $api "EnvoyExtensionPolicy")) $namespaces) | fromJsonArray }}
  {{- if or (ne .metadata.name $root.Release.Name) (ne .metadata.namespace $root.Release.Namespace) }}
    {{- include "idempotency.checkExtensionPolicy" (list $ .) }}
  {{- end }}
{{- end }}
{{- $trafficPolicies := list }}
{{- if or .rules $values.detached }}
  {{- $trafficPolicies = include "idempotency.list" (concat (list . (print $api "BackendTrafficPolicy")) $namespaces) | fromJsonArray }}
{{- end }}
{{- if $values.detached }}
  {{- include "idempotency.checkTablesExist" . }}
  {{- $securityPolicies := include "idempotency.list" (concat (list . (print $api "SecurityPolicy")) $namespaces) | fromJsonArray }}
  {{- include "idempotency.checkDetachedOnEnvoyGateway" (list . (concat $securityPolicies $trafficPolicies)) }}
{{- end }}
{{- include "idempotency.checkClientTraffic" . }}
{{- if $values.envoyGateway.backstop }}
  {{- include "idempotency.checkBackstop" . }}
{{- end }}
{{- include "idempotency.checkEnvoyProxy" . }}

{{- /* The routes come last, because a policy can take the guard from them. */}}
{{- if and .rules (not .gap) }}
  {{- include "idempotency.checkPatchPolicies" . }}
{{- end }}
{{- range .routes }}
  {{- if .isCovered }}
    {{- include "idempotency.checkTrafficPolicies" (list $ . $trafficPolicies) }}
  {{- end }}
{{- end }}
{{- include "idempotency.checkRoutes" . }}
{{- end }}

{{/* Not empty if the chart's policy targets the Gateway, and with it all routes. */}}
{{- define "idempotency.isWholeGateway" -}}
{{ if and (eq .Values.target "envoy-gateway") (not .Values.routes) (not .Values.grpcRoutes) }}true{{ end }}
{{- end }}

{{/* Takes the scan, and the kind and the name of a route that the values list. */}}
{{- define "idempotency.readListedRoute" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $kind := index . 1 }}
{{- $name := last . }}
{{- $namespace := $root.Release.Namespace }}
{{- $route := lookup "gateway.networking.k8s.io/v1" $kind $namespace $name }}
{{- if not $route }}
  {{- fail (printf "the namespace %s has no %s %s, so nothing would be protected: correct `%s`, or install the chart in the route's namespace" $namespace $kind $name (ternary "routes" "grpcRoutes" (eq $kind "HTTPRoute"))) }}
{{- end }}
{{- $gateway := printf "%s/%s" (include "idempotency.gatewayNamespace" $root) $root.Values.gateway }}
{{- range $route.spec.parentRefs }}
  {{- $parent := printf "%s/%s" (.namespace | default $namespace) .name }}
  {{- if and (eq .kind "Gateway") (ne $parent $gateway) }}
    {{- fail (printf "the %s %s belongs to the Gateway %s, but only %s gets the store: correct `gateway`, or split the route" $kind $name $parent $gateway) }}
  {{- end }}
{{- end }}
{{- range $route.spec.rules }}
  {{- if and (hasKey . "retry") (include "idempotency.hasUnguardedRule" $root) }}
    {{- fail (printf "remove `retry` from the HTTPRoute %s: it resends requests that may have run, behind the filter. A BackendTrafficPolicy with `retryOn: { triggers: [ connect-failure, refused-stream ] }` is safe" $name) }}
  {{- end }}
{{- end }}
{{- range (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" $namespace "").items }}
  {{- if and (ne .metadata.name $root.Release.Name) (include "idempotency.targets" (list . $route "*")) }}
    {{- fail (printf "the EnvoyExtensionPolicy %s would win over the chart's on the %s %s: move it to the Gateway, or its Wasm extensions to `envoyGateway.wasmBefore`" .metadata.name $kind $name) }}
  {{- end }}
{{- end }}
{{- $binding := include "idempotency.attachment" (list $route $scan.gateway) | fromJson }}
{{- include "idempotency.readHttpRoute" (list $scan $route (merge (dict "isAttached" true "isStrict" true) $binding)) }}
{{- end }}

{{/* Takes the scan. Reads the Gateway's routes that the values don't list, once. */}}
{{- define "idempotency.readUnlistedRoutes" -}}
{{- $root := .root }}
{{- $lacksFilter := not (include "idempotency.isWholeGateway" $root) }}
{{- if not .hasUnlistedRoutes }}
  {{- $_ := set . "hasUnlistedRoutes" true }}
  {{- range ternary (list "HTTPRoute") (list "HTTPRoute" "GRPCRoute") $lacksFilter }}
    {{- range (lookup "gateway.networking.k8s.io/v1" . "" "").items }}
      {{- $binding := include "idempotency.attachment" (list . $.gateway) | fromJson }}
      {{- if and $binding.namesGateway (not (and (eq .metadata.namespace $root.Release.Namespace) (has .metadata.name $root.Values.routes))) }}
        {{- include "idempotency.readHttpRoute" (list $ . (set $binding "lacksFilter" $lacksFilter)) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. The HTTP listeners of a port share a table, which XDSNameSchemeV2 names after the port. */}}
{{- define "idempotency.readEnvoyGatewayTables" -}}
{{- $values := .root.Values }}
{{- $namesByPort := dict }}
{{- range .gateway.spec.listeners }}
  {{- $own := printf "%s/%s/%s" $.gateway.metadata.namespace $values.gateway .name }}
  {{- $names := list $own }}
  {{- $portName := printf "http-%d" (int .port) }}
  {{- if eq .protocol "HTTP" }}
    {{- $settings := and $values.detached (lookup "v1" "ConfigMap" $values.envoyGateway.proxyNamespace "envoy-gateway-config") }}
    {{- if not $settings }}
      {{- $names = append $names $portName }}
    {{- else if contains "XDSNameSchemeV2" (toJson $settings.data) }}
      {{- $names = prepend $names $portName }}
    {{- end }}
    {{- $names = get $namesByPort $portName | default $names }}
    {{- if and $values.detached (has $own (include "idempotency.routeTables" $.root | fromJsonArray)) (not (has $own $names)) }}
      {{- $doubt := printf "has other listeners in front of %s, and probably calls its route table %s. Without that in `routeTable`, requests run inline" .name (first $names) }}
      {{- include "idempotency.report" (list $ "rule-unrouted" $.gateway $doubt "warnings") }}
      {{- $names = append $names $own }}
    {{- end }}
    {{- $_ := set $namesByPort $portName $names }}
  {{- end }}
  {{- if has .protocol (list "HTTP" "HTTPS") }}
    {{- include "idempotency.add" (list $ "tables" (dict "gateway" $.gateway "listener" .name "names" $names)) }}
  {{- end }}
{{- end }}
{{- end }}
