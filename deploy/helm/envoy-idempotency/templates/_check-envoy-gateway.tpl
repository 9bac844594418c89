{{/* Of several policies for one target, Envoy Gateway applies one. This looks for those that compete with the chart's. */}}
{{- define "idempotency.checkEnvoyGateway" -}}
{{- $namespace := include "idempotency.gatewayNamespace" . }}
{{- $gateway := lookup "gateway.networking.k8s.io/v1" "Gateway" $namespace .Values.gateway }}
{{- if not $gateway }}
  {{- fail (printf "the namespace %s has no Gateway %s: correct `gateway` or `envoyGateway.gatewayNamespace`" $namespace .Values.gateway) }}
{{- end }}
{{- range .Values.routes }}
  {{- include "idempotency.checkRoute" (list $ "HTTPRoute" .) }}
{{- end }}
{{- range .Values.grpcRoutes }}
  {{- include "idempotency.checkRoute" (list $ "GRPCRoute" .) }}
{{- end }}
{{- if include "idempotency.lua" . }}
  {{- include "idempotency.checkLua" . }}
{{- end }}
{{- include "idempotency.checkGatewayExtensions" (list . $gateway) }}
{{- if .Values.detached }}
  {{- include "idempotency.checkDetachedOnEnvoyGateway" (list . $gateway) }}
{{- end }}
{{- include "idempotency.checkClientTraffic" (list . $gateway) }}
{{- include "idempotency.checkEnvoyProxy" (list . $gateway) }}
{{- end }}

{{/* Not empty if the chart's policy targets the Gateway, and with it all routes. */}}
{{- define "idempotency.isWholeGateway" -}}
{{ if and (eq .Values.target "envoy-gateway") (not .Values.routes) (not .Values.grpcRoutes) }}true{{ end }}
{{- end }}

{{/* Takes the root and the Gateway. The HTTPRoutes and GRPCRoutes to which the chart's policy applies, as JSON. */}}
{{- define "idempotency.routesWithFilter" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $api := "gateway.networking.k8s.io/v1" }}
{{- $routes := list }}
{{- range $kind, $names := dict "HTTPRoute" $root.Values.routes "GRPCRoute" $root.Values.grpcRoutes }}
  {{- range $names }}
    {{- $routes = append $routes (lookup $api $kind $root.Release.Namespace .) }}
  {{- end }}
  {{- if include "idempotency.isWholeGateway" $root }}
    {{- range (lookup $api $kind "" "").items }}
      {{- if (include "idempotency.attachment" (list . $gateway) | fromJson).listeners }}
        {{- $routes = append $routes . }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- compact $routes | toJson }}
{{- end }}

{{/* Takes the root and the Gateway. Its route tables for `scanListeners`, as JSON. */}}
{{- define "idempotency.envoyGatewayTables" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $tables := list }}
{{- $byPort := dict }}
{{- range $gateway.spec.listeners }}
  {{- $table := dict "names" (list (printf "%s/%s/%s" $gateway.metadata.namespace $gateway.metadata.name .name)) "listeners" (list .name) }}
  {{- $portName := printf "http-%d" (int .port) }}
  {{- if eq .protocol "HTTPS" }}
    {{- $tables = append $tables $table }}
  {{- else if hasKey $byPort $portName }}
    {{- /* The listeners of a port share a table. */}}
    {{- $shared := get $byPort $portName }}
    {{- $_ := set $shared "listeners" (append $shared.listeners .name) }}
  {{- else if eq .protocol "HTTP" }}
    {{- /* XDSNameSchemeV2 names it after the port. */}}
    {{- $settings := and $root.Values.detached (lookup "v1" "ConfigMap" $root.Values.envoyGateway.proxyNamespace "envoy-gateway-config") }}
    {{- if not $settings }}
      {{- $_ := set $table "names" (append $table.names $portName) }}
    {{- else if contains "XDSNameSchemeV2" (toJson $settings.data) }}
      {{- $_ := set $table "names" (prepend $table.names $portName) }}
    {{- end }}
    {{- $_ := set $byPort $portName $table }}
    {{- $tables = append $tables $table }}
  {{- end }}
{{- end }}
{{- toJson $tables }}
{{- end }}

{{/* Takes the root and the Gateway. Of two policies for the whole Gateway, the older one wins. */}}
{{- define "idempotency.checkGatewayExtensions" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $isWhole := include "idempotency.isWholeGateway" $root }}
{{- range (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" (ternary "" $gateway.metadata.namespace (not (empty $isWhole))) "").items }}
  {{- $isOwn := and (eq .metadata.name $root.Release.Name) (eq .metadata.namespace $root.Release.Namespace) }}
  {{- $isReplaced := gt (len (.spec.wasm | default list)) (len $root.Values.envoyGateway.wasmBefore) }}
  {{- if and (not $isOwn) $isWhole (include "idempotency.targetsSection" (list . $gateway list)) }}
    {{- fail (printf "the Gateway has the EnvoyExtensionPolicy %s/%s, and takes only one: move its Wasm extensions to `envoyGateway.wasmBefore` and delete it, or name your routes in `routes`" .metadata.namespace .metadata.name) }}
  {{- else if and (not $isOwn) (not $isWhole) $isReplaced (include "idempotency.targets" (list . $gateway)) }}
    {{- fail (printf "the chart would switch off the Wasm extensions of the EnvoyExtensionPolicy %s on its routes: copy them into `envoyGateway.wasmBefore`" .metadata.name) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* `filterOrder` moves all Lua filters, and one that authenticates must stay in front of the replays. */}}
{{- define "idempotency.checkLua" -}}
{{- $namespaces := list .Release.Namespace (include "idempotency.gatewayNamespace" .) | uniq }}
{{- if include "idempotency.isWholeGateway" . }}
  {{- with lookup "gateway.networking.k8s.io/v1" "Gateway" .Release.Namespace .Values.gateway }}
    {{- range include "idempotency.routesWithFilter" (list $ .) | fromJsonArray }}
      {{- $namespaces = append $namespaces .metadata.namespace | uniq }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $namespaces }}
  {{- range (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" . "").items }}
    {{- if and .spec.lua (not (contains "x-idempotency-needs-body" (toJson .spec.lua))) }}
      {{- fail (printf "the chart would switch off the Lua of the EnvoyExtensionPolicy %s on its routes, or move it behind the filter: set `envoyGateway.lua` to false" .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, and the kind and the name of a route. */}}
{{- define "idempotency.checkRoute" -}}
{{- $root := first . }}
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
  {{- if and (ne .metadata.name $root.Release.Name) (include "idempotency.targets" (list . $route)) }}
    {{- fail (printf "the EnvoyExtensionPolicy %s would win over the chart's on the %s %s: move it to the Gateway, or its Wasm extensions to `envoyGateway.wasmBefore`" .metadata.name $kind $name) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root and the Gateway. */}}
{{- define "idempotency.checkClientTraffic" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $creates := $root.Values.envoyGateway.createClientTrafficPolicy }}
{{- $found := $creates }}
{{- range (lookup "gateway.envoyproxy.io/v1alpha1" "ClientTrafficPolicy" $gateway.metadata.namespace "").items }}
  {{- if and (not (include "idempotency.owns" (list $root .))) (include "idempotency.targets" (list . $gateway)) }}
    {{- $found = true }}
    {{- $buffer := dig "connection" "bufferLimit" 0 .spec }}
    {{- $window := dig "http2" "initialStreamWindowSize" 0 .spec }}
    {{- $smaller := min (include "idempotency.bytes" $buffer) (include "idempotency.bytes" $window) }}
    {{- $bytes := int64 $root.Values.bufferBytes }}
    {{- if or $creates (lt $smaller $bytes) }}
      {{- fail (printf "the Gateway has the ClientTrafficPolicy %s: set its connection.bufferLimit and http2.initialStreamWindowSize to %d, and `envoyGateway.createClientTrafficPolicy` to false" .metadata.name $bytes) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $found }}
  {{- fail "the Gateway has no other ClientTrafficPolicy: set `envoyGateway.createClientTrafficPolicy` to true" }}
{{- end }}
{{- end }}

{{/* Takes a Gateway. The spec of the EnvoyProxy of its class, as JSON. */}}
{{- define "idempotency.envoyProxyOfClass" -}}
{{- $spec := dict }}
{{- with dig "spec" "parametersRef" nil (lookup "gateway.networking.k8s.io/v1" "GatewayClass" "" .spec.gatewayClassName) }}
  {{- $spec = (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" (.namespace | default "") .name).spec | default dict }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* Takes a Gateway. The spec of the EnvoyProxy that its pods get, as JSON. */}}
{{- define "idempotency.envoyProxyOf" -}}
{{- $spec := include "idempotency.envoyProxyOfClass" . | fromJson }}
{{- $name := dig "infrastructure" "parametersRef" "name" "" .spec }}
{{- if and $name (not $spec.mergeGateways) }}
  {{- $own := (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" .metadata.namespace $name).spec | default dict }}
  {{- $spec = ternary $own (merge (deepCopy $own) $spec) (eq ($own.mergeType | default "Replace") "Replace") }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* Takes the root and the Gateway. */}}
{{- define "idempotency.checkEnvoyProxy" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $ofClass := include "idempotency.envoyProxyOfClass" $gateway | fromJson }}
{{- $name := dig "infrastructure" "parametersRef" "name" "" $gateway.spec }}
{{- $command := printf "helm template %s CHART -n %s -f values.yaml --set envoyGateway.createEnvoyProxy=true --show-only templates/envoy-proxy.yaml" $root.Release.Name $root.Release.Namespace }}
{{- $advice := printf "copy the fields of `%s` into it, and set `envoyGateway.createEnvoyProxy` to false" $command }}
{{- if $root.Values.envoyGateway.createEnvoyProxy }}
  {{- if and $name (ne $name $root.Release.Name) }}
    {{- fail (printf "the Gateway has the EnvoyProxy %s: %s" $name $advice) }}
  {{- end }}
  {{- if or $ofClass.mergeGateways $ofClass.bootstrap $ofClass.filterOrder (dig "provider" "kubernetes" "envoyDeployment" "container" "env" nil $ofClass) (dig "provider" "kubernetes" "envoyDaemonSet" nil $ofClass) }}
    {{- fail (printf "the EnvoyProxy of the GatewayClass has settings that the chart's can't be merged with: %s" $advice) }}
  {{- end }}
  {{- if and $root.Values.enabled (not $name) }}
    {{- fail "the Gateway's pods lack the store's cluster and token: install with `--set enabled=false` first, and follow the notes" }}
  {{- end }}
{{- else }}
  {{- $spec := include "idempotency.envoyProxyOf" $gateway | fromJson }}
  {{- $wanted := dict "bootstrap" (include "idempotency.storeCluster" $root) "provider" "IDEMPOTENCY_STORE_TOKEN" }}
  {{- range $field, $text := $wanted }}
    {{- if not (contains $text (toJson (get $spec $field))) }}
      {{- fail (printf "the Gateway's EnvoyProxy lacks %s in `%s`: %s" $text $field $advice) }}
    {{- end }}
  {{- end }}
  {{- range include "idempotency.executions" $root | fromJsonArray }}
    {{- if and $root.Values.detached (not (contains .name (toJson $spec.bootstrap))) }}
      {{- fail (printf "the Gateway's EnvoyProxy lacks the execution listener of %s in `bootstrap`: %s" .table $advice) }}
    {{- end }}
  {{- end }}
  {{- $entries := list }}
  {{- range $spec.filterOrder }}
    {{- if regexMatch "wasm|credential_injector" (toJson .) }}
      {{- $entries = append $entries . }}
    {{- end }}
  {{- end }}
  {{- if ne (toJson $entries) (include "idempotency.filterOrder" $root | fromYamlArray | toJson) }}
    {{- fail (printf "the filter could replay before authentication: in `filterOrder` of the Gateway's EnvoyProxy, only the chart's entries may name wasm or credential_injector, in the chart's order. Remove the others, %s" $advice) }}
  {{- end }}
{{- end }}
{{- if $root.Values.enabled }}
  {{- include "idempotency.checkGatewayPods" (list $root $gateway $ofClass.mergeGateways) }}
{{- end }}
{{- end }}

{{/*
Takes the root, the Gateway, and whether its class merges Gateways. If the filter lacks a variable, Envoy may reject the new
listener and keep the one without the filter. A terminating pod counts, because it still serves its connections.
*/}}
{{- define "idempotency.checkGatewayPods" -}}
{{- $root := first . }}
{{- $gateway := index . 1 }}
{{- $release := $root.Release }}
{{- $creates := $root.Values.envoyGateway.createEnvoyProxy }}
{{- $namespace := $root.Values.envoyGateway.proxyNamespace }}
{{- $selector := ternary
  (dict "gateway.envoyproxy.io/owning-gatewayclass" $gateway.spec.gatewayClassName)
  (dict "gateway.envoyproxy.io/owning-gateway-name" $gateway.metadata.name "gateway.envoyproxy.io/owning-gateway-namespace" $gateway.metadata.namespace)
  (not (empty (last .))) }}
{{- /* An upgrade that adds a key must pass, since only it can give the pods that key. Their old listener has the filter. */}}
{{- $isProtected := and $creates (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" $release.Namespace $release.Name) }}
{{- /* A Gateway has no pods until the EnvoyProxy that it names exists. */}}
{{- $found := and $creates (not (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" $gateway.metadata.namespace $release.Name)) }}
{{- range $pod := (lookup "v1" "Pod" $namespace "").items }}
  {{- if and (not (has $pod.status.phase (list "Succeeded" "Failed"))) (include "idempotency.matches" (list $selector $pod.metadata.labels)) }}
    {{- $found = true }}
    {{- range $pod.spec.containers }}
      {{- $missing := include "idempotency.missingVariable" (list $root .) }}
      {{- if and (eq .name "envoy") $missing (not $isProtected) }}
        {{- fail (printf "the pod %s lacks the variable %s, and could run requests unprotected: keep `enabled` false until the Gateway's EnvoyProxy has that variable and all older pods have ended" $pod.metadata.name $missing) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $found }}
  {{- fail (printf "the Gateway has no pod in the namespace %s: correct `envoyGateway.proxyNamespace`, or wait for its pods" $namespace) }}
{{- end }}
{{- end }}

{{/* Takes a policy and a resource. Not empty if the policy targets the resource or a part of it; matchExpressions count as a match. */}}
{{- define "idempotency.targets" -}}
{{- $spec := (first .).spec }}
{{- $resource := last . }}
{{- range append ($spec.targetRefs | default list) ($spec.targetRef | default dict) }}
  {{- if and (eq (.kind | default "") $resource.kind) (eq (.name | default "") $resource.metadata.name) }}true{{ end }}
{{- end }}
{{- range $spec.targetSelectors }}
  {{- if eq .kind $resource.kind }}
    {{- include "idempotency.matches" (list (.matchLabels | default dict) $resource.metadata.labels) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root and a resource. Not empty if this release installed the resource. */}}
{{- define "idempotency.owns" -}}
{{- $release := (first .).Release }}
{{- $owner := dict "meta.helm.sh/release-name" $release.Name "meta.helm.sh/release-namespace" $release.Namespace }}
{{- include "idempotency.matches" (list $owner (last .).metadata.annotations) }}
{{- end }}
