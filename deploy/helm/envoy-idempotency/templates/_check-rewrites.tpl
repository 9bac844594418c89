{{/*
Finds the routes that rewrite a path which no rule covers into a covered one, as crates/setup/check-mesh/src/shared/rewrites.rs does.
The scan's `rewrites` has a mapping for each match of such a route, a dict of:
  resource, backends, method, isPathOnly
  path, isPrefix  the clients' paths
  to              the beginning of each rewritten path
  inheritedFrom   the VirtualService that has the rewrite, if it is another
  kind            what is replaced: full, prefix, segments or regex
*/}}

{{/* Takes a regex and its substitution. The kind and the `to` of a mapping, as JSON. The part of a path in front of the match stays. */}}
{{- define "idempotency.regexRewrite" -}}
{{- $pattern := first . | default "" }}
{{- $isAnchored := and (hasPrefix "^" $pattern) (not (contains "|" $pattern)) }}
{{- dict "kind" "regex" "to" (ternary (last . | default "" | splitList "\\" | first) "" $isAnchored) | toJson }}
{{- end }}

{{/* Takes the scan and a route. */}}
{{- define "idempotency.readRewrites" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $route := last . }}
{{- $rewrites := list }}
{{- $inherited := and $route.rule.route (not $route.rule.rewrite) $route.parent $route.parent.rule.rewrite }}
{{- $istioRewrite := $route.rule.rewrite | default $inherited | default dict }}
{{- with $istioRewrite.uriRegexRewrite }}
  {{- $rewrites = list (include "idempotency.regexRewrite" (list .match .rewrite) | fromJson) }}
{{- end }}
{{- with $istioRewrite.uri }}
  {{- $rewrites = list (dict "kind" "prefix" "to" .) }}
{{- end }}
{{- range $route.changes }}
  {{- with dig "urlRewrite" "path" nil . }}
    {{- $kind := ternary "full" "segments" (hasKey . "replaceFullPath") }}
    {{- $rewrites = append $rewrites (dict "kind" $kind "to" (.replaceFullPath | default .replacePrefixMatch | default "")) }}
  {{- end }}
  {{- if and (eq $root.Values.target "envoy-gateway") (eq $route.resource.kind "HTTPRoute") (eq (dig "extensionRef" "kind" "" .) "HTTPRouteFilter") }}
    {{- $filter := lookup "gateway.envoyproxy.io/v1alpha1" "HTTPRouteFilter" $route.resource.metadata.namespace .extensionRef.name }}
    {{- with dig "spec" "urlRewrite" "path" "replaceRegexMatch" nil $filter }}
      {{- $rewrites = append $rewrites (include "idempotency.regexRewrite" (list .pattern .substitution) | fromJson) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range $rewrite := $rewrites }}
  {{- range $route.matches }}
    {{- $mapping := dict "resource" $route.resource "backends" $route.backends "kind" $rewrite.kind "to" (lower $rewrite.to) "path" (.written | default .path) }}
    {{- $_ := set $mapping "inheritedFrom" (and $inherited $route.parent.resource.metadata.name) }}
    {{- if and (ne $mapping.kind "regex") (has .type (list "exact" "regex")) }}
      {{- $_ := set $mapping "kind" "full" }}
    {{- else if eq $mapping.kind "segments" }}
      {{- $_ := set $mapping "path" (trimSuffix "/" $mapping.path) }}
      {{- $_ := set $mapping "to" (trimSuffix "/" $mapping.to) }}
    {{- end }}
    {{- $_ := set $scan "rewrites" (append $scan.rewrites (merge (pick . "method" "isPathOnly" "isPrefix") $mapping)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a rule of the scan and a path. Not empty if the rule has that path, with or without a last slash. */}}
{{- define "idempotency.hasPath" -}}
{{- $rule := first . }}
{{- if ternary (hasPrefix $rule.path (print (last .) "/")) (eq (trimSuffix "/" $rule.path) (trimSuffix "/" (last .))) $rule.isPrefix }}true{{ end }}
{{- end }}

{{/*
Takes the scan, a mapping and a rule. Not empty if a route takes the rule's path away before it reaches the mapping's backend. If
/api is stripped, a rule for /api/payments doesn't call for one for /api/api/payments.
*/}}
{{- define "idempotency.isOnlyForClients" -}}
{{- $mapping := index . 1 }}
{{- range $other := (first .).rewrites }}
  {{- $prefix := trimSuffix "/" .path }}
  {{- if and $prefix .isPrefix (hasPrefix (print $prefix "/") (print (last $).path "/")) (not (hasPrefix $prefix .to)) }}
    {{- range .backends }}
      {{- if and (has . $mapping.backends) (or $other.isPathOnly (deepEqual $other $mapping)) }}true{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a mapping and a rule. The clients' paths that may become the rule's, each a dict of path and isPrefix, as JSON. */}}
{{- define "idempotency.clientPaths" -}}
{{- $mapping := index . 1 }}
{{- $rule := last . }}
{{- $keepsRest := has $mapping.kind (list "prefix" "segments") }}
{{- $rest := trimPrefix $mapping.to $rule.path }}
{{- $mayContinue := and (ne $mapping.kind "full") (hasPrefix $mapping.to $rule.path) (or (ne $mapping.kind "segments") (hasPrefix "/" $rest)) }}
{{- $paths := list }}
{{- if include "idempotency.hasPath" (list $rule $mapping.to) }}
  {{- $paths = list (dict "path" $mapping.path "isPrefix" (and $mapping.isPrefix (or $rule.isPrefix (not $keepsRest)))) }}
{{- else if and $mayContinue (not (include "idempotency.isOnlyForClients" .)) }}
  {{- $paths = list (ternary (dict "path" (print $mapping.path $rest) "isPrefix" $rule.isPrefix) (pick $mapping "path" "isPrefix") $keepsRest) }}
  {{- /* Istio joins the texts as they are, and a service may take two slashes for one. */}}
  {{- if and $keepsRest (hasSuffix "/" $mapping.to) (not (hasSuffix "/" $mapping.path)) }}
    {{- $paths = prepend $paths (dict "path" (print $mapping.path "/" $rest) "isPrefix" $rule.isPrefix) }}
  {{- end }}
{{- end }}
{{- toJson $paths }}
{{- end }}

{{/* Takes the scan, a mapping, a rule, and one of `clientPaths`. Not empty if no rule covers that with one of this rule's methods. */}}
{{- define "idempotency.isUncovered" -}}
{{- $mapping := index . 1 }}
{{- $client := last . }}
{{- $covered := list }}
{{- range (first .).rules }}
  {{- if and (ne .type "regex") (or .isPrefix (not $client.isPrefix)) (include "idempotency.hasPath" (list . $client.path)) }}
    {{- $covered = concat $covered .methods }}
  {{- end }}
{{- end }}
{{- range (index . 2).methods }}
  {{- if and (eq . ($mapping.method | default .)) (not (has . $covered)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.checkRewrites" -}}
{{- range .routes }}
  {{- if .isAttached }}
    {{- include "idempotency.readRewrites" (list $ .) }}
  {{- end }}
{{- end }}
{{- range $mapping := .rewrites }}
  {{- $isProtected := or (eq $.root.Values.target "istio-waypoint") (include "idempotency.sharedBackend" (list $ $mapping)) }}
  {{- range $rule := $.rules }}
    {{- /* Without any covered route, only a rewrite that names a rule's path shows its backend. */}}
    {{- if or $isProtected (and (not $.backends) (include "idempotency.hasPath" (list $rule $mapping.to))) }}
      {{- range include "idempotency.clientPaths" (list $ $mapping $rule) | fromJsonArray }}
        {{- if include "idempotency.isUncovered" (list $ $mapping $rule .) }}
          {{- $path := .path | default "/" }}
          {{- $fault := printf "may rewrite %s to a covered path, which then runs unprotected, because the filter sees the client's path: add %s to `paths`, or to a rule with the same settings if the covered path is in `filter.rules`" $path $path }}
          {{- with $mapping.inheritedFrom }}
            {{- $fault = printf "%s. It inherits the rewrite from %s" $fault . }}
          {{- end }}
          {{- include "idempotency.addFinding" (list $ "bypassed" $mapping.resource $fault) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
