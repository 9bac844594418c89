{{/* Refuses `detached` where a request would lose its caller, a limit or its backend. `idempotency validate` looks for the same in files. */}}

{{/* Takes a resource and what is wrong with it. */}}
{{- define "idempotency.refuseDetached" -}}
{{- $resource := first . }}
{{- fail (printf "`detached` doesn't work with the %s %s/%s: %s" $resource.kind $resource.metadata.namespace $resource.metadata.name (last .)) }}
{{- end }}

{{/* Takes a resource and a part of it that sets headers. Envoy skips a header whose value is empty, and the client's own would pass. */}}
{{- define "idempotency.checkFormats" -}}
{{- with regexFind "%(DOWNSTREAM_|DYNAMIC_METADATA|METADATA|FILTER_STATE|CEL|TYPED_CEL|REQUESTED_SERVER_NAME|CONNECTION_ID|PROTOCOL|TLS_JA)[A-Z0-9_]*" (toJson (last .)) }}
  {{- include "idempotency.refuseDetached" (list (first $) (printf "a header is made of %s, which the execution listener lacks. Set it in front of the routes" (trimPrefix "%" .))) }}
{{- end }}
{{- end }}

{{/* Takes the root, and the path or prefix and the method of each match of a route. Not empty if a request of a detached rule may meet one. */}}
{{- define "idempotency.mayCover" -}}
{{- $config := include "idempotency.filter" (first .) | fromJson }}
{{- $paths := last . | default (list (dict "path" "")) }}
{{- range $config.rules }}
  {{- $rule := merge (deepCopy .) $config.defaults }}
  {{- $own := dig "match" "path" "prefix" (dig "match" "path" "exact" "" $rule) $rule | lower | trimSuffix "/" }}
  {{- range $paths }}
    {{- $isSafe := has (toString .method) (list "GET" "HEAD" "OPTIONS" "TRACE") }}
    {{- if and (eq $rule.execution "detached") (not $isSafe) (or (hasPrefix $own (lower .path)) (hasPrefix (lower .path) $own)) }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, and the hosts of a route. Not empty if one of them may be one of `hosts`. */}}
{{- define "idempotency.mayServe" -}}
{{- range $own := (first .).Values.hosts | default (list "*") }}
  {{- range last $ | default (list "*") }}
    {{- if or (eq . $own) (and (hasPrefix "*" .) (hasSuffix (trimPrefix "*" .) $own)) (and (hasPrefix "*" $own) (hasSuffix (trimPrefix "*" $own) .)) }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, and the names of the gateway's route tables. */}}
{{- define "idempotency.checkRouteTable" -}}
{{- range include "idempotency.routeTables" (first .) | fromJsonArray }}
  {{- if not (has . (last $)) }}
    {{- $names := last $ | uniq | toJson }}
    {{- $advice := ternary ". An HTTPS listener has one name with ~ and one with -, and Istio's version decides which counts: list both" "" (contains "~" $names) }}
    {{- fail (printf "the gateway has no route table %s, so nothing would be detached there: choose `routeTable` from %s%s" . $names $advice) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, and an HTTPRoute or a GRPCRoute. */}}
{{- define "idempotency.checkDetachedRoute" -}}
{{- $root := first . }}
{{- $route := last . }}
{{- range $route.spec.rules }}
  {{- $paths := list }}
  {{- range .matches }}
    {{- $path := ternary "" (dig "path" "value" "" .) (eq (dig "path" "type" "" .) "RegularExpression") }}
    {{- $paths = append $paths (dict "path" $path "method" .method) }}
  {{- end }}
  {{- if include "idempotency.mayCover" (list $root $paths) }}
    {{- include "idempotency.checkFormats" (list $route .) }}
    {{- if contains "@request.auth.claims" (toJson .matches) }}
      {{- include "idempotency.refuseDetached" (list $route "it matches on a claim, which the execution listener lacks. Match on a header of outputClaimToHeaders") }}
    {{- end }}
    {{- if hasKey . "sessionPersistence" }}
      {{- include "idempotency.refuseDetached" (list $route "the execution listener doesn't know the backend of its sessionPersistence") }}
    {{- end }}
    {{- range .filters }}
      {{- if eq (dig "extensionRef" "kind" "" .) "HTTPRouteFilter" }}
        {{- $filter := lookup "gateway.envoyproxy.io/v1alpha1" "HTTPRouteFilter" $route.metadata.namespace .extensionRef.name }}
        {{- if dig "spec" "credentialInjection" nil $filter }}
          {{- include "idempotency.refuseDetached" (list $filter "its credentialInjection is behind the filter, and would be skipped") }}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- range .backendRefs }}
      {{- if eq (.kind | default "") "InferencePool" }}
        {{- include "idempotency.refuseDetached" (list $route "an InferencePool chooses its backend behind the filter, and would be skipped") }}
      {{- else if eq (.kind | default "") "Backend" }}
        {{- $backend := lookup "gateway.envoyproxy.io/v1alpha1" "Backend" (.namespace | default $route.metadata.namespace) .name }}
        {{- if eq (dig "spec" "type" "" $backend) "DynamicResolver" }}
          {{- include "idempotency.refuseDetached" (list $backend "its host is resolved behind the filter, which would be skipped") }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root and a SecurityPolicy. The execution listener refuses a request that its headers lead to another route. */}}
{{- define "idempotency.checkLateHeaders" -}}
{{- $root := first . }}
{{- $policy := last . }}
{{- $headers := list }}
{{- range dig "jwt" "providers" list $policy.spec }}
  {{- if not .recomputeRoute }}
    {{- range .claimToHeaders }}
      {{- $headers = append $headers (lower .header) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not (dig "extAuth" "recomputeRoute" false $policy.spec) }}
  {{- range dig "extAuth" "http" "headersToBackend" list $policy.spec }}
    {{- $headers = append $headers (lower .) }}
  {{- end }}
{{- end }}
{{- range $route := (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" "" "").items }}
  {{- if contains (printf "\"name\":%q" $root.Values.gateway) (toJson .spec.parentRefs) }}
    {{- range .spec.rules }}
      {{- range $match := .matches }}
        {{- range .headers }}
          {{- $path := ternary "" (dig "path" "value" "" $match) (eq (dig "path" "type" "" $match) "RegularExpression") }}
          {{- if and (has (lower .name) $headers) (include "idempotency.mayCover" (list $root (list (dict "path" $path "method" $match.method)))) }}
            {{- include "idempotency.refuseDetached" (list $policy (printf "it sets %s after the route is chosen, and the HTTPRoute %s matches on that. Set recomputeRoute" .name $route.metadata.name)) }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root and the Gateway. */}}
{{- define "idempotency.checkDetachedOnEnvoyGateway" -}}
{{- $root := first . }}
{{- $gateway := last . }}
{{- $tables := list }}
{{- range include "idempotency.envoyGatewayTables" . | fromJsonArray }}
  {{- $tables = concat $tables .names }}
{{- end }}
{{- include "idempotency.checkRouteTable" (list $root $tables) }}

{{- $isWhole := include "idempotency.isWholeGateway" $root }}
{{- $scan := dict "rules" (include "idempotency.enforcedRules" $root | fromJsonArray) }}
{{- $targets := list $gateway }}
{{- range $route := include "idempotency.routesWithFilter" . | fromJsonArray }}
  {{- $hosts := (include "idempotency.attachment" (list $route $gateway) | fromJson).hosts }}
  {{- $matches := list }}
  {{- range .spec.rules }}
    {{- $matches = concat $matches (include "idempotency.httpMatches" . | fromJsonArray) }}
  {{- end }}
  {{- /* Most routes of a whole Gateway take no covered request, and may have any policy. */}}
  {{- if or (not $isWhole) (include "idempotency.mayTake" (list $scan $hosts $matches)) }}
    {{- include "idempotency.checkDetachedRoute" (list $root $route) }}
    {{- $targets = append $targets $route }}
  {{- end }}
{{- end }}

{{- $namespaces := list "" }}
{{- if not $isWhole }}
  {{- $namespaces = list $gateway.metadata.namespace $root.Release.Namespace | uniq }}
{{- end }}
{{- range $namespace := $namespaces }}
  {{- range (lookup "gateway.envoyproxy.io/v1alpha1" "SecurityPolicy" $namespace "").items }}
    {{- if include "idempotency.targetsAny" (list . $targets $isWhole) }}
      {{- include "idempotency.checkLateHeaders" (list $root .) }}
    {{- end }}
  {{- end }}
  {{- range (lookup "gateway.envoyproxy.io/v1alpha1" "BackendTrafficPolicy" $namespace "").items }}
    {{- if include "idempotency.targetsAny" (list . $targets $isWhole) }}
      {{- include "idempotency.checkDetachedTraffic" . }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a policy, resources, and whether a selector counts beyond its namespace. Not empty if the policy targets one of them. */}}
{{- define "idempotency.targetsAny" -}}
{{- $policy := first . }}
{{- range index . 1 }}
  {{- if eq .metadata.namespace $policy.metadata.namespace }}
    {{- include "idempotency.targets" (list $policy .) }}
  {{- else if last $ }}
    {{- include "idempotency.targetsSection" (list $policy . list) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a BackendTrafficPolicy. */}}
{{- define "idempotency.checkDetachedTraffic" -}}
{{- $fromClient := dict
  "consistentHash by SourceIP" (eq (dig "loadBalancer" "consistentHash" "type" "" .spec) "SourceIP")
  "endpointOverride" (contains "metadata" (toJson (dig "loadBalancer" "endpointOverride" nil .spec)))
  "proxyProtocol" (hasKey .spec "proxyProtocol")
  "useClientProtocol" (.spec.useClientProtocol | default false) }}
{{- range $setting, $isSet := $fromClient }}
  {{- if $isSet }}
    {{- include "idempotency.refuseDetached" (list $ (printf "its %s needs the client's connection, which the execution listener lacks" $setting)) }}
  {{- end }}
{{- end }}
{{- end }}
