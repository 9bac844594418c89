{{/* Envoy Gateway's part of _check-routes.tpl. An upgrade looks up only what 0.5.0 did, since a denied lookup fails it. */}}
{{- define "idempotency.scanEnvoyGateway" -}}
{{- $root := .root }}
{{- $api := "gateway.networking.k8s.io/v1" }}
{{- $gateway := lookup $api "Gateway" (include "idempotency.gatewayNamespace" $root) $root.Values.gateway }}
{{- range $kind, $names := dict "HTTPRoute" $root.Values.routes "GRPCRoute" $root.Values.grpcRoutes }}
  {{- range $names }}
    {{- /* Helm renders the notes before checks.yaml refuses a wrong name. */}}
    {{- with and $gateway (lookup $api $kind $root.Release.Namespace .) }}
      {{- include "idempotency.scanHttpRoute" (list $ . (include "idempotency.attachment" (list . $gateway) | fromJson) true) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and $gateway ($root.Capabilities.APIVersions.Has "gateway.envoyproxy.io/v1alpha1/BackendTrafficPolicy") }}
  {{- if or $root.Release.IsInstall $root.Values.detached }}
    {{- include "idempotency.scanTrafficPolicies" (list . $gateway) }}
  {{- else }}
    {{- $_ := set . "unread" (append .unread "BackendTrafficPolicies") }}
  {{- end }}
{{- end }}

{{- $listeners := list }}
{{- range $own := dig "spec" "listeners" list $gateway }}
  {{- $names := list (printf "%s/%s/%s" $gateway.metadata.namespace $gateway.metadata.name .name) (printf "http-%d" (int .port)) }}
  {{- range $gateway.spec.listeners }}
    {{- $sharesTable := or (eq .name $own.name) (and (eq .protocol "HTTP") (eq (int .port) (int $own.port))) }}
    {{- if and $sharesTable (has $root.Values.routeTable $names) }}
      {{- $listeners = append $listeners .name }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "idempotency.scanListeners" (list . $gateway $listeners) }}

{{- if not $root.Release.IsInstall }}
  {{- $_ := set . "unread" (append .unread "HTTPRoutes outside `routes`") }}
{{- else if $gateway }}
  {{- include "idempotency.scanOtherRoutes" (list . $gateway) }}
{{- end }}
{{- end }}

{{/* Takes the scan and the Gateway. Finds the HTTPRoutes without the filter on which a covered path reaches a protected backend. */}}
{{- define "idempotency.scanOtherRoutes" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $others := dict "root" $root "rules" $scan.rules "routes" list }}
{{- range (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items }}
  {{- $attachment := include "idempotency.attachment" (list . (last $)) | fromJson }}
  {{- if and $attachment.listeners (not (and (eq .metadata.namespace $root.Release.Namespace) (has .metadata.name $root.Values.routes))) }}
    {{- include "idempotency.scanHttpRoute" (list $others . $attachment false) }}
  {{- end }}
{{- end }}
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
{{- $ofRoutes := (lookup $api "BackendTrafficPolicy" $scan.root.Release.Namespace "").items }}
{{- $ofGateway := (lookup $api "BackendTrafficPolicy" $gateway.metadata.namespace "").items }}
{{- range $route := $scan.routes }}
  {{- if .isCovered }}
    {{- $isReplaced := false }}
    {{- range $ofRoutes }}
      {{- if include "idempotency.targetsSection" (list . $route.resource (list $route.section)) }}
        {{- include "idempotency.scanTrafficPolicy" (list $scan .) }}
        {{- $isCertain := not (contains "matchExpressions" (toJson .spec.targetSelectors)) }}
        {{- $isReplaced = or $isReplaced (and $isCertain (or (hasKey .spec "retry") (not .spec.mergeType))) }}
      {{- end }}
    {{- end }}
    {{- range $ofGateway }}
      {{- if and (not $isReplaced) (include "idempotency.targetsSection" (list . $gateway $route.listeners)) }}
        {{- include "idempotency.scanTrafficPolicy" (list $scan .) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a policy, a resource, and names of its sections. Not empty if the policy targets the whole resource or one of those. */}}
{{- define "idempotency.targetsSection" -}}
{{- $spec := (first .).spec }}
{{- $references := list }}
{{- range append ($spec.targetRefs | default list) ($spec.targetRef | default dict) }}
  {{- if or (not .sectionName) (has .sectionName (last $)) }}
    {{- $references = append $references . }}
  {{- end }}
{{- end }}
{{- include "idempotency.targets" (list (dict "spec" (dict "targetRefs" $references "targetSelectors" $spec.targetSelectors)) (index . 1)) }}
{{- end }}

{{/* Takes the scan and a BackendTrafficPolicy. */}}
{{- define "idempotency.scanTrafficPolicy" -}}
{{- $scan := first . }}
{{- $policy := last . }}
{{- if and (hasKey $policy.spec "retry") (ne (toString (dig "retry" "numRetries" 2 $policy.spec)) "0") }}
  {{- $triggers := dig "retry" "retryOn" "triggers" list $policy.spec }}
  {{- with include "idempotency.unsafeRetries" ($triggers | default (list "the default")) }}
    {{- $fault := printf "has %s in spec.retry.retryOn.triggers, which resends requests that may have run: set it to [ connect-failure, refused-stream ]" . }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $policy $fault) }}
  {{- end }}
  {{- if dig "retry" "perRetry" "timeout" "" $policy.spec }}
    {{- include "idempotency.addFinding" (list $scan "route-retries" $policy "has spec.retry.perRetry.timeout, which gives up a try that may be running: remove it") }}
  {{- end }}
{{- end }}
{{- end }}
