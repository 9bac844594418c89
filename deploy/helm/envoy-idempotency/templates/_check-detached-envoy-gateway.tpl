{{/* Envoy Gateway's part of _check-detached.tpl. Takes the scan, and the SecurityPolicies and BackendTrafficPolicies. */}}
{{- define "idempotency.checkDetachedOnEnvoyGateway" -}}
{{- $scan := first . }}
{{- /* Most routes of a whole Gateway take no covered request, and may have any policy. */}}
{{- $targets := list $scan.gateway }}
{{- range $scan.routes }}
  {{- if and (or .isStrict .isCovered) (not (has .resource $targets)) }}
    {{- $targets = append $targets .resource }}
  {{- end }}
{{- end }}
{{- range $scan.routes }}
  {{- $_ := set . "isStrict" (has .resource $targets) }}
{{- end }}
{{- include "idempotency.checkDetachedRoutes" $scan }}

{{- range $policy := last . }}
  {{- include "idempotency.checkBackendTargets" (list $scan .) }}
  {{- $namespaces := list }}
  {{- range $targets }}
    {{- if include "idempotency.targets" (list $policy . "*") }}
      {{- $namespaces = append $namespaces .metadata.namespace }}
    {{- end }}
  {{- end }}
  {{- $isStrict := or (include "idempotency.isWholeGateway" $scan.root) (has .metadata.namespace $namespaces) }}
  {{- if and $namespaces (eq .kind "SecurityPolicy") }}
    {{- include "idempotency.checkFields" (list $scan . "spec" .spec) }}
    {{- include "idempotency.checkLateHeaders" (list $scan . $isStrict) }}
  {{- else if $namespaces }}
    {{- include "idempotency.checkDetachedResource" (list $scan . $isStrict) }}
    {{- if contains "metadata" (toJson (dig "loadBalancer" "endpointOverride" nil .spec)) }}
      {{- include "idempotency.addLoss" (list $scan . $isStrict "its endpointOverride needs metadata, which the execution listener lacks") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a SecurityPolicy, and whether to be strict. The execution listener refuses a request that its headers lead to another route. */}}
{{- define "idempotency.checkLateHeaders" -}}
{{- $scan := first . }}
{{- $spec := (index . 1).spec }}
{{- $headers := list }}
{{- range dig "jwt" "providers" list $spec }}
  {{- if not .recomputeRoute }}
    {{- range .claimToHeaders }}
      {{- $headers = append $headers (lower .header) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not (dig "extAuth" "recomputeRoute" false $spec) }}
  {{- range dig "extAuth" "http" "headersToBackend" list $spec }}
    {{- $headers = append $headers (lower .) }}
  {{- end }}
{{- end }}
{{- include "idempotency.readUnlistedRoutes" $scan }}
{{- $rules := include "idempotency.detachedRules" $scan.root | fromJsonArray }}
{{- range $route := $scan.routes }}
  {{- range $match := .matches }}
    {{- range .headers }}
      {{- if and (has (lower .name) $headers) (eq $route.resource.kind "HTTPRoute") (include "idempotency.mayDetach" (list $rules (list $match))) }}
        {{- $loss := printf "it sets %s after the route is chosen, and the HTTPRoute %s matches on that. Set recomputeRoute" .name $route.resource.metadata.name }}
        {{- include "idempotency.addLoss" (append $ $loss) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, and a ClientTrafficPolicy of the user. It doesn't reach the execution listener. */}}
{{- define "idempotency.checkDetachedClients" -}}
{{- $spec := (last .).spec }}
{{- if and (eq (toString $spec.scheme) "MatchBackend") (ne (toString (first .).root.Values.envoyGateway.scheme) "MatchBackend") }}
  {{- include "idempotency.addLoss" (concat . (list false "the execution listener lacks its scheme, so a service may refuse each request. Set `envoyGateway.scheme` to MatchBackend")) }}
{{- end }}
{{- include "idempotency.checkFields" (concat . (list "spec" $spec)) }}
{{- end }}
