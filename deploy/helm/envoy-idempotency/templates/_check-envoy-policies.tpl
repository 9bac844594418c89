{{/* Of several policies for one target, Envoy Gateway applies one. This looks for those that compete with the chart's, or add retries. */}}

{{/* Takes the scan and a policy. Warns if it may target a backend of covered requests, since the checks follow only Gateways and routes. */}}
{{- define "idempotency.checkBackendTargets" -}}
{{- $scan := first . }}
{{- $policy := last . }}
{{- range concat (list $policy.spec.targetRef) ($policy.spec.targetRefs | default list) ($policy.spec.targetSelectors | default list) | compact }}
  {{- $isBackend := not (regexMatch "^(Gateway|ListenerSet|.*Route)$" (.kind | default "Gateway")) }}
  {{- if and $isBackend (or (not .name) (has (include "idempotency.fullHost" (list $scan.root .name $policy.metadata.namespace)) $scan.backends)) }}
    {{- include "idempotency.addUnknown" (list $scan $policy (print "the target " .kind)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Takes the scan, and another EnvoyExtensionPolicy. Of two for the whole Gateway the older one wins, and otherwise the closer one. A merge
keeps the Gateway's Wasm extensions only if the route's policy has none, because it replaces lists.
*/}}
{{- define "idempotency.checkExtensionPolicy" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $policy := last . }}
{{- include "idempotency.checkBackendTargets" . }}
{{- $name := printf "%s/%s" $policy.metadata.namespace $policy.metadata.name }}
{{- $isWhole := include "idempotency.isWholeGateway" $root }}
{{- $namespaces := list $root.Release.Namespace $scan.gateway.metadata.namespace }}
{{- range $scan.routes }}
  {{- if and .isAttached $isWhole }}
    {{- $namespaces = append $namespaces .resource.metadata.namespace }}
  {{- end }}
  {{- if and $isWhole .isCovered .backends (or $policy.spec.wasm (not $policy.spec.mergeType)) }}
    {{- $remedy := "" }}
    {{- if include "idempotency.targets" (list $policy .resource .rule.name) }}
      {{- $remedy = ternary "give it `mergeType: JSONMerge`" "move its Wasm extensions to `envoyGateway.wasmBefore`, and give it `mergeType: JSONMerge`" (empty $policy.spec.wasm) }}
    {{- else if include "idempotency.targets" (concat (list $policy $scan.gateway) .listeners) }}
      {{- $remedy = "aim it at routes instead of a listener, with `mergeType: JSONMerge` and without Wasm extensions" }}
    {{- end }}
    {{- if $remedy }}
      {{- $fault := printf "runs covered requests unprotected, because the EnvoyExtensionPolicy %s displaces the chart's: %s" $name $remedy }}
      {{- include "idempotency.addFinding" (list $scan "bypassed" .resource $fault) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* `filterOrder` moves all Lua filters, and one that authenticates must stay in front of the replays. */}}
{{- $hasOtherLua := and $policy.spec.lua (not (contains "x-idempotency-needs-body" (toJson $policy.spec.lua))) }}
{{- $hasMoreWasm := gt (len ($policy.spec.wasm | default list)) (len $root.Values.envoyGateway.wasmBefore) }}
{{- if and $hasOtherLua (has $policy.metadata.namespace $namespaces) (include "idempotency.lua" $root) }}
  {{- fail (printf "the chart would switch off the Lua of the EnvoyExtensionPolicy %s on its routes, or move it behind the filter: set `envoyGateway.lua` to false" $policy.metadata.name) }}
{{- else if and $isWhole (include "idempotency.targets" (list $policy $scan.gateway)) }}
  {{- fail (printf "the Gateway has the EnvoyExtensionPolicy %s, and takes only one: move its Wasm extensions to `envoyGateway.wasmBefore` and delete it, or name your routes in `routes`" $name) }}
{{- else if and (not $isWhole) $hasMoreWasm (eq $policy.metadata.namespace $scan.gateway.metadata.namespace) (include "idempotency.targets" (list $policy $scan.gateway "*")) }}
  {{- fail (printf "the chart would switch off the Wasm extensions of the EnvoyExtensionPolicy %s on its routes: copy them into `envoyGateway.wasmBefore`" $policy.metadata.name) }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.checkClientTraffic" -}}
{{- $root := .root }}
{{- $gateway := .gateway }}
{{- $creates := $root.Values.envoyGateway.createClientTrafficPolicy }}
{{- $found := $creates }}
{{- $owner := dict "meta.helm.sh/release-name" $root.Release.Name "meta.helm.sh/release-namespace" $root.Release.Namespace }}
{{- range (lookup "gateway.envoyproxy.io/v1alpha1" "ClientTrafficPolicy" $gateway.metadata.namespace "").items }}
  {{- if and (not (include "idempotency.matches" (list $owner .metadata.annotations))) (include "idempotency.targets" (list . $gateway "*")) }}
    {{- $found = true }}
    {{- $_ := set $ "hasHttp3" (or $.hasHttp3 (hasKey .spec "http3")) }}
    {{- $buffer := dig "connection" "bufferLimit" 0 .spec }}
    {{- $window := dig "http2" "initialStreamWindowSize" 0 .spec }}
    {{- $smaller := min (include "idempotency.bytes" $buffer) (include "idempotency.bytes" $window) }}
    {{- $bytes := int64 $root.Values.bufferBytes }}
    {{- if or $creates (lt $smaller $bytes) }}
      {{- fail (printf "the Gateway has the ClientTrafficPolicy %s: set its connection.bufferLimit and http2.initialStreamWindowSize to %d, and `envoyGateway.createClientTrafficPolicy` to false" .metadata.name $bytes) }}
    {{- end }}
    {{- if $root.Values.detached }}
      {{- include "idempotency.checkDetachedClients" (list $ .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $found }}
  {{- fail "the Gateway has no other ClientTrafficPolicy: set `envoyGateway.createClientTrafficPolicy` to true" }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.checkPatchPolicies" -}}
{{- range $policy := include "idempotency.list" (list . "gateway.envoyproxy.io/v1alpha1/EnvoyPatchPolicy" "") | fromJsonArray }}
  {{- if or (eq (dig "targetRef" "kind" "" .spec) "GatewayClass") (include "idempotency.targets" (list . $.gateway)) }}
    {{- range .spec.jsonPatches }}
      {{- if hasSuffix ".Cluster" .type }}
        {{- include "idempotency.checkClusterPatch" (list $ $policy .operation) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a route, and BackendTrafficPolicies. A route's policy replaces the Gateway's, unless it is merged with that and has no `retry`. */}}
{{- define "idempotency.checkTrafficPolicies" -}}
{{- $scan := first . }}
{{- $route := index . 1 }}
{{- $applied := list }}
{{- $isReplaced := false }}
{{- $hasOwnRetry := false }}
{{- range last . }}
  {{- include "idempotency.checkBackendTargets" (list $scan .) }}
  {{- if include "idempotency.targets" (list . $route.resource $route.rule.name) }}
    {{- $applied = append $applied . }}
    {{- $isCertain := and (eq .metadata.namespace $route.resource.metadata.namespace) (not (contains "matchExpressions" (toJson .spec.targetSelectors))) }}
    {{- $isReplaced = or $isReplaced (and $isCertain (not .spec.mergeType)) }}
    {{- $hasOwnRetry = or $hasOwnRetry (and $isCertain (hasKey .spec "retry")) }}
  {{- end }}
{{- end }}
{{- range last . }}
  {{- if and (not $isReplaced) (include "idempotency.targets" (concat (list . $scan.gateway) ($route.listeners | default list))) }}
    {{- $applied = append $applied (ternary (set (omit . "spec") "spec" (omit .spec "retry")) . $hasOwnRetry) }}
  {{- end }}
{{- end }}

{{- range $applied }}
  {{- include "idempotency.checkFields" (list $scan . "spec" .spec) }}
  {{- if hasKey .spec "admissionControl" }}
    {{- $_ := set $route "gap" (printf "the retry guard doesn't cover a backend with the admissionControl of the BackendTrafficPolicy %s/%s" .metadata.namespace .metadata.name) }}
  {{- end }}
{{- end }}
{{- range $applied }}
  {{- if and (hasKey .spec "retry") (ne (toString (dig "retry" "numRetries" 2 .spec)) "0") }}
    {{- $retry := dict
      "conditions" (dig "retry" "retryOn" "triggers" list .spec | default (list "the default")) "place" "spec.retry.retryOn.triggers"
      "remedy" "set it to [ connect-failure, refused-stream ]" "timeout" (and (dig "retry" "perRetry" "timeout" "" .spec) "spec.retry.perRetry.timeout") }}
    {{- include "idempotency.checkRetry" (list $scan $route . $retry) }}
  {{- end }}
{{- end }}
{{- end }}
