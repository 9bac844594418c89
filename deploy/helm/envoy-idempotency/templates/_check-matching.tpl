{{/* Compares hosts, paths and targets. */}}

{{/* The enforced rules, each a `pathMatch` with hosts, methods and trustsRetries, as JSON. */}}
{{- define "idempotency.enforcedRules" -}}
{{- $rules := list }}
{{- range include "idempotency.coverageRules" . | fromJsonArray }}
  {{- if not (has .mode (list "off" "shadow")) }}
    {{- $rules = append $rules (merge (include "idempotency.pathMatch" .path | fromJson) (pick . "hosts" "trustsRetries") (dict "methods" (concat .methods .keyedMethods))) }}
  {{- end }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/*
Takes a dict with exact, prefix, segments or regex. Its type, path and isPrefix, as JSON. A regex counts as the prefix with which it
begins. `written` is the text of any other type.
*/}}
{{- define "idempotency.pathMatch" -}}
{{- $written := .exact | default .prefix | default .segments | default "" }}
{{- $path := (include "idempotency.unescapedPath" (dict "text" $written) | fromJson).text }}
{{- if .segments }}
  {{- $path = print (trimSuffix "/" $path) "/" }}
{{- else if and .regex (not (contains "|" .regex)) }}
  {{- $beginning := trimPrefix "^" .regex | regexFind "^[A-Za-z0-9/_-]*[?*{]?" }}
  {{- $path = regexReplaceAll ".?[?*{]$" $beginning "" }}
{{- end }}
{{- dict "type" (keys . | first | default "prefix") "written" (lower $written) "path" (lower $path) "isPrefix" (not .exact) | toJson }}
{{- end }}

{{/* Takes rules, a route's hosts, and its matches, each a dict of path, isPrefix and method. Not empty if it may take a rule's request. */}}
{{- define "idempotency.mayTake" -}}
{{- range $rule := first . }}
  {{- range last $ }}
    {{- $sharesPath := or
      (and .isPrefix (hasPrefix .path $rule.path))
      (and $rule.isPrefix (hasPrefix (trimSuffix "/" $rule.path) .path))
      (eq (trimSuffix "/" .path) (trimSuffix "/" $rule.path)) }}
    {{- if and $sharesPath (or (not .method) (has .method $rule.methods)) }}
      {{- if include "idempotency.sharedHosts" (list $rule.hosts (index $ 1)) | fromJsonArray }}true{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes rules, and a match of a route. Not empty if that takes all their paths, whatever its other conditions. */}}
{{- define "idempotency.takesAllPaths" -}}
{{- $match := last . }}
{{- $takesAll := and (has $match.type (list "prefix" "segments")) (not (contains "%" $match.written)) }}
{{- range first . }}
  {{- $takesAll = and $takesAll (hasPrefix $match.path (print (.path | default "/") (ternary "/" "" (eq $match.type "segments")))) }}
{{- end }}
{{- if $takesAll }}true{{ end }}
{{- end }}

{{/* Takes two lists of hosts, of which an empty one stands for all. What is within both, in lower case and without ports, as JSON. */}}
{{- define "idempotency.sharedHosts" -}}
{{- include "idempotency.sharedNames" (regexReplaceAll `:[^"]*` (toJson . | lower) "" | fromJsonArray) }}
{{- end }}

{{/* The same for names and wildcards as they are written. */}}
{{- define "idempotency.sharedNames" -}}
{{- $shared := list }}
{{- range $one := first . | default (list "*") }}
  {{- range $other := last $ | default (list "*") }}
    {{- if or (eq $one $other) (and (hasPrefix "*" $one) (hasSuffix (trimPrefix "*" $one) $other)) }}
      {{- $shared = append $shared $other }}
    {{- else if and (hasPrefix "*" $other) (hasSuffix (trimPrefix "*" $other) $one) }}
      {{- $shared = append $shared $one }}
    {{- end }}
  {{- end }}
{{- end }}
{{- uniq $shared | toJson }}
{{- end }}

{{/* Takes the root, a host, and the namespace that completes a short one. */}}
{{- define "idempotency.fullHost" -}}
{{- $host := index . 1 }}
{{- if regexMatch "[.*]" $host }}{{ $host }}{{ else }}{{ $host }}.{{ last . }}.svc.{{ (first .).Values.clusterDomain }}{{ end }}
{{- end }}

{{/*
Takes a policy, a resource, and names of its sections, or "*" for any. Not empty if the policy targets the whole resource or one of
those. A selector that reaches beyond its namespace counts in all, and matchExpressions count as a match.
*/}}
{{- define "idempotency.targets" -}}
{{- $spec := (first .).spec }}
{{- $resource := index . 1 }}
{{- $sections := slice . 2 }}
{{- $isLocal := eq (first .).metadata.namespace $resource.metadata.namespace }}
{{- range append ($spec.targetRefs | default list) ($spec.targetRef | default dict) }}
  {{- $hasSection := or (not .sectionName) (has .sectionName $sections) (has "*" $sections) }}
  {{- if and $isLocal $hasSection (eq (.kind | default "") $resource.kind) (eq (.name | default "") $resource.metadata.name) }}true{{ end }}
{{- end }}
{{- range $spec.targetSelectors }}
  {{- if and (eq .kind $resource.kind) (or $isLocal (ne (dig "namespaces" "from" "Same" .) "Same")) }}
    {{- include "idempotency.matches" (list (.matchLabels | default dict) $resource.metadata.labels) }}
  {{- end }}
{{- end }}
{{- end }}
