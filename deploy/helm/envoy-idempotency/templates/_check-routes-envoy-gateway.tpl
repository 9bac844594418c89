{{/* Envoy Gateway's part of _check-routes.tpl. An upgrade with `routes` looks up only what 0.5.0 did, since a denied lookup fails it. */}}
{{- define "idempotency.scanEnvoyGateway" -}}
{{- $root := .root }}
{{- $isWhole := include "idempotency.isWholeGateway" $root }}
{{- $readsAll := or $isWhole $root.Release.IsInstall }}
{{- /* Helm renders the notes before checks.yaml refuses a wrong name. */}}
{{- with $gateway := lookup "gateway.networking.k8s.io/v1" "Gateway" (include "idempotency.gatewayNamespace" $root) $root.Values.gateway }}
  {{- if and $readsAll (not $.gap) }}
    {{- include "idempotency.scanPatchPolicies" (list $ $gateway) }}
  {{- end }}
  {{- range include "idempotency.routesWithFilter" (list $root $gateway) | fromJsonArray }}
    {{- include "idempotency.scanHttpRoute" (list $ . (include "idempotency.attachment" (list . $gateway) | fromJson) true) }}
  {{- end }}

  {{- if $root.Capabilities.APIVersions.Has "gateway.envoyproxy.io/v1alpha1/BackendTrafficPolicy" }}
    {{- if or $readsAll $root.Values.detached }}
      {{- include "idempotency.scanTrafficPolicies" (list $ $gateway) }}
    {{- else }}
      {{- $_ := set $ "unread" (append $.unread "BackendTrafficPolicies") }}
    {{- end }}
  {{- end }}
  {{- if $root.Values.routeTable }}
    {{- include "idempotency.scanListeners" (list $ $gateway (include "idempotency.envoyGatewayTables" (list $root $gateway) | fromJsonArray) true) }}
  {{- end }}

  {{- if $isWhole }}
    {{- include "idempotency.scanExtensionPolicies" (list $ $gateway) }}
    {{- include "idempotency.scanHosts" $ }}
  {{- else if $readsAll }}
    {{- include "idempotency.scanOtherRoutes" (list $ $gateway) }}
  {{- else }}
    {{- $_ := set $ "unread" (append $.unread "HTTPRoutes outside `routes`") }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan and the Gateway. */}}
{{- define "idempotency.scanPatchPolicies" -}}
{{- $scan := first . }}
{{- $gateway := last . }}
{{- if $scan.root.Capabilities.APIVersions.Has "gateway.envoyproxy.io/v1alpha1/EnvoyPatchPolicy" }}
  {{- range $policy := (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyPatchPolicy" "" "").items }}
    {{- $isOfClass := eq (dig "targetRef" "kind" "" .spec) "GatewayClass" }}
    {{- if or $isOfClass (include "idempotency.targetsSection" (list . $gateway list)) }}
      {{- range .spec.jsonPatches }}
        {{- if hasSuffix ".Cluster" .type }}
          {{- include "idempotency.scanClusterPatch" (list $scan $policy .operation) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Takes the scan and the Gateway. Finds the routes on which a closer policy displaces the chart's. A merge keeps the Gateway's Wasm
extensions only if the route's policy has none, because it replaces lists.
*/}}
{{- define "idempotency.scanExtensionPolicies" -}}
{{- $scan := first . }}
{{- $gateway := last . }}
{{- range $policy := (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" "" "").items }}
  {{- $name := printf "%s/%s" .metadata.namespace .metadata.name }}
  {{- $isOwn := eq $name (printf "%s/%s" $scan.root.Release.Namespace $scan.root.Release.Name) }}
  {{- if and (not $isOwn) (or .spec.wasm (not .spec.mergeType)) }}
    {{- range $scan.routes }}
      {{- $remedy := "" }}
      {{- if include "idempotency.targetsSection" (list $policy .resource (list .rule.name)) }}
        {{- $remedy = ternary "move its Wasm extensions to `envoyGateway.wasmBefore`, and give it `mergeType: JSONMerge`" "give it `mergeType: JSONMerge`" (not (empty $policy.spec.wasm)) }}
      {{- else if include "idempotency.targetsSection" (list $policy $gateway .listeners) }}
        {{- $remedy = "aim it at routes instead of a listener, with `mergeType: JSONMerge` and without Wasm extensions" }}
      {{- end }}
      {{- if and $remedy .isCovered .backends }}
        {{- $fault := printf "runs covered requests unprotected, because the EnvoyExtensionPolicy %s displaces the chart's: %s" $name $remedy }}
        {{- include "idempotency.addFinding" (list $scan "bypassed" .resource $fault) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan and the Gateway. Finds the HTTPRoutes without the filter on which a covered path reaches a protected backend. */}}
{{- define "idempotency.scanOtherRoutes" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $others := dict "root" $root "rules" $scan.rules "gap" "" "routes" list "rewrites" list "unread" list }}
{{- range (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items }}
  {{- $attachment := include "idempotency.attachment" (list . (last $)) | fromJson }}
  {{- if and $attachment.listeners (not (and (eq .metadata.namespace $root.Release.Namespace) (has .metadata.name $root.Values.routes))) }}
    {{- include "idempotency.scanHttpRoute" (list $others . $attachment false) }}
  {{- end }}
{{- end }}
{{- $_ := set $scan "rewrites" (concat $scan.rewrites $others.rewrites) }}
{{- range $route := $others.routes }}
  {{- with include "idempotency.sharedBackend" (list $scan $route) }}
    {{- $remedy := ternary "add it to `routes`" "move it to the release's namespace and add it to `routes`" (eq $route.resource.metadata.namespace $root.Release.Namespace) }}
    {{- $fault := printf "leads a covered path to %s unprotected: %s, or narrow its matches" . $remedy }}
    {{- include "idempotency.addFinding" (list $scan "bypassed" $route.resource $fault) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan and the Gateway. A route's policy replaces the Gateway's, unless it is merged with that and has no `retry`. */}}
{{- define "idempotency.scanTrafficPolicies" -}}
{{- $scan := first . }}
{{- $gateway := last . }}
{{- $api := "gateway.envoyproxy.io/v1alpha1" }}
{{- $namespaces := ternary (list "") (list $scan.root.Release.Namespace $gateway.metadata.namespace | uniq) (not (empty (include "idempotency.isWholeGateway" $scan.root))) }}
{{- $policies := list }}
{{- range $namespaces }}
  {{- $policies = concat $policies ((lookup $api "BackendTrafficPolicy" . "").items | default list) }}
{{- end }}

{{- range $route := $scan.routes }}
  {{- if .isCovered }}
    {{- $applied := list }}
    {{- $isReplaced := false }}
    {{- $hasOwnRetry := false }}
    {{- range $policies }}
      {{- if include "idempotency.targetsSection" (list . $route.resource (list $route.rule.name)) }}
        {{- $applied = append $applied . }}
        {{- $isCertain := and (eq .metadata.namespace $route.resource.metadata.namespace) (not (contains "matchExpressions" (toJson .spec.targetSelectors))) }}
        {{- $isReplaced = or $isReplaced (and $isCertain (not .spec.mergeType)) }}
        {{- $hasOwnRetry = or $hasOwnRetry (and $isCertain (hasKey .spec "retry")) }}
      {{- end }}
    {{- end }}
    {{- range $policies }}
      {{- if and (not $isReplaced) (include "idempotency.targetsSection" (list . $gateway $route.listeners)) }}
        {{- $applied = append $applied (ternary (set (omit . "spec") "spec" (omit .spec "retry")) . $hasOwnRetry) }}
      {{- end }}
    {{- end }}

    {{- range $applied }}
      {{- if hasKey .spec "admissionControl" }}
        {{- $gap := printf "the retry guard doesn't cover a backend with the admissionControl of the BackendTrafficPolicy %s/%s" .metadata.namespace .metadata.name }}
        {{- $_ := set $route "gap" ($route.gap | default $gap) }}
      {{- end }}
    {{- end }}
    {{- range $applied }}
      {{- include "idempotency.scanTrafficPolicy" (list $scan $route.gap .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Takes a policy of any namespace, a resource, and names of its sections. Not empty if the policy targets the whole resource or one
of those. A selector that reaches beyond its namespace counts in all.
*/}}
{{- define "idempotency.targetsSection" -}}
{{- $spec := (first .).spec }}
{{- $resource := index . 1 }}
{{- $isLocal := eq (first .).metadata.namespace $resource.metadata.namespace }}
{{- $references := list }}
{{- range append ($spec.targetRefs | default list) ($spec.targetRef | default dict) }}
  {{- if and $isLocal (or (not .sectionName) (has .sectionName (last $))) }}
    {{- $references = append $references . }}
  {{- end }}
{{- end }}
{{- $selectors := list }}
{{- range $spec.targetSelectors }}
  {{- if or $isLocal (ne (dig "namespaces" "from" "Same" .) "Same") }}
    {{- $selectors = append $selectors . }}
  {{- end }}
{{- end }}
{{- if or $references $selectors }}
  {{- include "idempotency.targets" (list (dict "spec" (dict "targetRefs" $references "targetSelectors" $selectors)) $resource) }}
{{- end }}
{{- end }}

{{/* Takes the scan, why a route lacks the retry guard, and a BackendTrafficPolicy of that route. */}}
{{- define "idempotency.scanTrafficPolicy" -}}
{{- $scan := first . }}
{{- $gap := index . 1 }}
{{- $policy := last . }}
{{- if and (hasKey $policy.spec "retry") (ne (toString (dig "retry" "numRetries" 2 $policy.spec)) "0") }}
  {{- $triggers := dig "retry" "retryOn" "triggers" list $policy.spec }}
  {{- with include "idempotency.unsafeRetries" (list ($triggers | default (list "the default")) $gap) }}
    {{- $fault := printf "has %s in spec.retry.retryOn.triggers, %s: set it to [ connect-failure, refused-stream ]" . (include "idempotency.resends" $gap) }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $policy $fault) }}
  {{- end }}
  {{- if dig "retry" "perRetry" "timeout" "" $policy.spec }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $policy "has spec.retry.perRetry.timeout, which gives up a try that may be running: remove it") }}
  {{- end }}
{{- end }}
{{- end }}
