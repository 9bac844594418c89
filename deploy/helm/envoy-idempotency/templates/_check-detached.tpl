{{/* Refuses `detached` where a request would lose its caller, a limit or its backend. `idempotency validate` looks for the same in files. */}}

{{/*
Takes the scan, a resource, whether to be strict, and what a detached request would lose. A strict check also fails an upgrade, and
`allowWarnings` can't accept it, so it is for the routes that the values name. Any other loss is a finding.
*/}}
{{- define "idempotency.addLoss" -}}
{{- $resource := index . 1 }}
{{- if index . 2 }}
  {{- fail (printf "`detached` doesn't work with the %s %s/%s: %s" $resource.kind $resource.metadata.namespace $resource.metadata.name (last .)) }}
{{- end }}
{{- include "idempotency.addFinding" (list (first .) "execute-context" $resource (print "doesn't work with `detached`: " (last .))) }}
{{- end }}

{{/* Takes the scan, a resource, whether to be strict, a part of the resource, and the settings that are lost in it. */}}
{{- define "idempotency.checkSettings" -}}
{{- $pattern := printf `"(%s)":[t{]|"(?:type|kind)":"(%s)"` (join "|" (last .)) (join "|" (first .).lists.lostTypes) }}
{{- with regexFind $pattern (toJson (index . 3)) }}
  {{- $loss := printf "its %s needs the client's connection or other filters, which the execution listener lacks" (regexReplaceAll $pattern . "$1$2") }}
  {{- include "idempotency.addLoss" (append (slice $ 0 3) $loss) }}
{{- end }}
{{- end }}

{{/*
Takes the scan, a resource, whether to be strict, and a part of the resource with format strings. Envoy skips a header whose value is
empty, and the client's own would pass.
*/}}
{{- define "idempotency.checkFormats" -}}
{{- $scan := first . }}
{{- $resource := index . 1 }}
{{- $loss := "a value is made of %s, which the execution listener lacks. Set it in front of the routes" }}
{{- $strictCommands := "%(DOWNSTREAM_|DYNAMIC_METADATA|METADATA|FILTER_STATE|CEL|TYPED_CEL|REQUESTED_SERVER_NAME|CONNECTION_ID|PROTOCOL|TLS_JA)[A-Z0-9_]*" }}
{{- with regexFind $strictCommands (toJson (last .)) }}
  {{- include "idempotency.addLoss" (list $scan $resource (index $ 2) (printf $loss (trimPrefix "%" .))) }}
{{- end }}
{{- range without (regexFindAll `%%|%[A-Z0-9_]{3,}(\(.*?\))?(:[0-9]*)?%` (toJson (last .)) -1) "%%" }}
  {{- $name := regexFind "[A-Z0-9_]+" . }}
  {{- if regexMatch (printf "^(%s)$" (join "|" $scan.lists.lostCommands | replace "*" ".*")) $name }}
    {{- include "idempotency.addLoss" (list $scan $resource false (printf $loss $name)) }}
  {{- else if not (has $name $scan.lists.keptCommands) }}
    {{- include "idempotency.addUnknown" (list $scan $resource (print "%" $name "%")) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a resource that applies to detached requests as a whole, and whether to be strict. */}}
{{- define "idempotency.checkDetachedResource" -}}
{{- $scan := first . }}
{{- $resource := index . 1 }}
{{- include "idempotency.checkSettings" (concat . (list $resource.spec $scan.lists.lostSettings)) }}
{{- include "idempotency.checkFormats" (list $scan $resource false $resource.spec) }}
{{- include "idempotency.checkFields" (list $scan $resource "spec" $resource.spec) }}
{{- end }}

{{/* The detached rules for `mayDetach`, as JSON. */}}
{{- define "idempotency.detachedRules" -}}
{{- $rules := list }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- if eq .execution "detached" }}
    {{- $path := (include "idempotency.pathMatch" (dig "match" "path" dict .) | fromJson).written }}
    {{- $methods := concat (list "POST" "PUT" "PATCH" "DELETE" "CONNECT") (dig "match" "methods" list .) }}
    {{- $rules = append $rules (dict "path" $path "isPrefix" true "methods" $methods) }}
  {{- end }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/* Takes those rules, and a route's matches. `mayTake` with a margin: each path counts as a prefix, and a regex as any path. */}}
{{- define "idempotency.mayDetach" -}}
{{- range last . }}
  {{- include "idempotency.mayTake" (list (first $) list (list (dict "path" .written "isPrefix" true "method" .method))) }}
{{- end }}
{{- end }}

{{/* Takes the scan. Sets `isDetached` in the routes of a gateway that a detached request may take, and checks them. */}}
{{- define "idempotency.checkDetachedRoutes" -}}
{{- $rules := include "idempotency.detachedRules" .root | fromJsonArray }}
{{- range $route := .routes }}
  {{- if and (or .isStrict .isCovered) (or (not .parent) .parent.isDetached) (include "idempotency.mayDetach" (list $rules .matches)) }}
    {{- $_ := set . "isDetached" true }}
    {{- include "idempotency.checkFormats" (list $ .resource .isStrict .rule) }}
    {{- include "idempotency.checkSettings" (list $ .resource .isStrict .rule $.lists.lostSettings) }}
    {{- if contains $.lists.claimsHeader (toJson (.rule.match | default .rule.matches)) }}
      {{- include "idempotency.addLoss" (list $ .resource .isStrict "it matches on a claim, which the execution listener lacks. Match on a header of outputClaimToHeaders") }}
    {{- end }}
    {{- range concat (.rule.filters | default list) (.rule.backendRefs | default list) }}
      {{- $reference := .extensionRef | default . }}
      {{- if has $reference.kind (list "HTTPRouteFilter" "Backend") }}
        {{- with lookup "gateway.envoyproxy.io/v1alpha1" $reference.kind (.namespace | default $route.resource.metadata.namespace) $reference.name }}
          {{- include "idempotency.checkDetachedResource" (list $ . $route.isStrict) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
