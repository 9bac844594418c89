{{/*
The requests that the filter's rules protect, as principals of Envoy's RBAC, in JSON.

A working filter leaves its log line on each covered request, and on each that has a key in a header. So without such a header,
these principals must match no more than the rules do. With one, they also take other spellings of a host or a path.
*/}}

{{/* Takes the root. As in the filter, a route's metadata decides, or else the first rule that matches. */}}
{{- define "idempotency.covered" -}}
{{- $covered := list }}
{{- $exempt := list }}
{{- $exemptByName := list }}
{{- range include "idempotency.ruleGroups" . | fromJsonArray }}
  {{- $matches := list (include "idempotency.hasMethod" .methods) (include "idempotency.hasHost" .hosts) (include "idempotency.pathAsSent" .) }}
  {{- $passes := include "idempotency.passes" . }}
  {{- if eq .mode "enforce" }}
    {{- $covered = append $covered (include "idempotency.all" (append $matches (include "idempotency.none" (append $exempt $passes)))) }}
    {{- $covered = append $covered (include "idempotency.coveredRespelt" .) }}
  {{- end }}
  {{- if $passes }}
    {{- $names := list }}
    {{- range .names }}
      {{- $names = append $names (include "idempotency.routeSays" (list "rule" (dict "string_match" (dict "exact" .)))) }}
    {{- end }}
    {{- $exempt = append $exempt (include "idempotency.all" (append $matches $passes)) }}
    {{- $exemptByName = append $exemptByName (include "idempotency.all" (list (include "idempotency.any" $names) $passes)) }}
  {{- end }}
{{- end }}
{{- $byMatch := include "idempotency.any" $covered }}
{{- if eq (toString .Values.filter.route_metadata) "false" }}
  {{- $byMatch }}
{{- else }}
  {{- $namesRule := include "idempotency.routeSays" (list "rule" (dict "present_match" true)) }}
  {{- $overrides := list $namesRule }}
  {{- /* kubectl sends `off` without quotes as "false". */}}
  {{- range list "off" "false" }}
    {{- $overrides = append $overrides (include "idempotency.routeSays" (list . (dict "bool_match" true))) }}
  {{- end }}
  {{- include "idempotency.any" (list
    (include "idempotency.all" (list $byMatch (include "idempotency.none" $overrides)))
    (include "idempotency.all" (list $namesRule (include "idempotency.none" $exemptByName)))) }}
{{- end }}
{{- end }}

{{/*
Takes a group. The requests with a key whose host or path a service may read as one of its own. No exemption counts for them, since
`/open/../payments` only begins like one.
*/}}
{{- define "idempotency.coveredRespelt" -}}
{{- $unclearHost := include "idempotency.headerMatches" (list ":authority" `.*[@,/\\?#% ].*|[^\[]*:.*[^0-9].*|\.?(:[0-9]*)?`) }}
{{- $unclearPath := include "idempotency.pathMatches" `.*([%;\\]|//|/\.\.?(/|$)).*` }}
{{- $parts := list (include "idempotency.hasHeader" .keyHeaders) (include "idempotency.hasMethod" .methods) }}
{{- $parts = append $parts (include "idempotency.any" (list $unclearHost $unclearPath)) }}
{{- with include "idempotency.hasHost" .hosts }}
  {{- $parts = append $parts (include "idempotency.any" (list . $unclearHost)) }}
{{- end }}
{{- $parts = append $parts (include "idempotency.pathRespelt" .paths) }}
{{- if .keyHeaders }}{{ include "idempotency.all" $parts }}{{ end }}
{{- end }}

{{/* Takes a group. Those of its requests that it lets pass without a claim. Empty if there are none. */}}
{{- define "idempotency.passes" -}}
{{- $ways := list }}
{{- if ne .mode "enforce" }}
  {{- $ways = list (dict "any" true | toJson) }}
{{- else }}
  {{- if .passesWithoutHeader }}
    {{- $ways = append $ways (include "idempotency.none" (list (include "idempotency.hasHeader" .keyHeaders))) }}
  {{- end }}
  {{- if .passesGrpc }}
    {{- $ways = append $ways (include "idempotency.headerMatches" (list "content-type" `application/grpc(\s*;.*|\+.*|-web.*)?`)) }}
  {{- end }}
  {{- if .passesUpgrade }}
    {{- $ways = append $ways (include "idempotency.hasHeader" (list "upgrade")) }}
  {{- end }}
{{- end }}
{{- include "idempotency.any" $ways }}
{{- end }}

{{- define "idempotency.hasMethod" -}}
{{- $methods := list }}
{{- range . }}
  {{- $methods = append $methods (regexQuoteMeta .) }}
{{- end }}
{{- include "idempotency.headerMatches" (list ":method" (join "|" $methods)) }}
{{- end }}

{{/* Empty for all hosts. */}}
{{- define "idempotency.hasHost" -}}
{{- $names := list }}
{{- range . }}
  {{- $names = append $names (trimSuffix "." . | regexQuoteMeta | replace `\*` ".+") }}
{{- end }}
{{- if and $names (not (has "*" .)) }}
  {{- include "idempotency.headerMatches" (list ":authority" (printf `(%s)\.?(:[0-9]*)?` (join "|" $names))) }}
{{- end }}
{{- end }}

{{/* Takes a group. Unless it is off, it ignores case and a final slash. */}}
{{- define "idempotency.pathAsSent" -}}
{{- $isLenient := ne .mode "off" }}
{{- $matchers := list }}
{{- range .paths }}
  {{- if .regex }}
    {{- /* The module's `narrow_path`. */}}
    {{- $lenient := printf "(?i:%s%s)/?" .regex (ternary "{0,1}" "" (hasSuffix "/" .regex)) }}
    {{- $matchers = append $matchers (dict "safe_regex" (dict "regex" (ternary $lenient .regex $isLenient))) }}
  {{- else }}
    {{- $text := .exact | default .prefix }}
    {{- $matchers = append $matchers (merge (dict "ignore_case" $isLenient) .) }}
    {{- if and $isLenient (or .exact (hasSuffix "/" $text)) (ne $text "/") }}
      {{- $other := ternary (trimSuffix "/" $text) (print $text "/") (hasSuffix "/" $text) }}
      {{- $matchers = append $matchers (dict "exact" $other "ignore_case" true) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $principals := list }}
{{- range $matchers }}
  {{- $principals = append $principals (dict "url_path" (dict "path" .) | toJson) }}
{{- end }}
{{- include "idempotency.any" $principals }}
{{- end }}

{{/* Takes paths of rules. Each path with `..`, and each that begins like one of them, with any escapes, parameters or further slashes. */}}
{{- define "idempotency.pathRespelt" -}}
{{- $dot := `(\.|%(25)*2e)` }}
{{- $slash := printf `(%s?(;[^/]*)?([/\\]|%%(25)*(2f|5c)))` $dot }}
{{- $principals := list (include "idempotency.pathMatches" (printf `.*%s%s{2}(;.*|%s.*)?` $slash $dot $slash)) }}
{{- range . }}
  {{- $beginning := (include "idempotency.pathMatch" . | fromJson).path | regexFind "^[a-z0-9/_.-]{0,16}" | trimSuffix "/" }}
  {{- $spelt := "" }}
  {{- range splitList "" $beginning }}
    {{- $escapes := list (printf "%x" .) (upper . | printf "%x") | uniq | join "|" }}
    {{- $spelt = print $spelt (ternary (print $slash "+") (printf "(%s|%%(25)*(%s))" (regexQuoteMeta .) $escapes) (eq . "/")) }}
  {{- end }}
  {{- $principals = append $principals (include "idempotency.pathMatches" (print $spelt ".*")) }}
{{- end }}
{{- include "idempotency.any" (uniq $principals) }}
{{- end }}

{{/* Takes a regex for the whole path without its query, in any case. */}}
{{- define "idempotency.pathMatches" -}}
{{ dict "url_path" (dict "path" (dict "safe_regex" (dict "regex" (print "(?i)" .)))) | toJson }}
{{- end }}

{{/* Takes a header's name, and a regex for its whole value, in any case. */}}
{{- define "idempotency.headerMatches" -}}
{{ dict "header" (dict "name" (first .) "string_match" (dict "safe_regex" (dict "regex" (print "(?i)" (last .))))) | toJson }}
{{- end }}

{{/* Takes names, of which the request must have one. */}}
{{- define "idempotency.hasHeader" -}}
{{- $principals := list }}
{{- range . }}
  {{- $principals = append $principals (dict "header" (dict "name" (lower .) "present_match" true) | toJson) }}
{{- end }}
{{- include "idempotency.any" $principals }}
{{- end }}

{{/* Takes a field of the route's metadata for the filter, and a matcher of its value. */}}
{{- define "idempotency.routeSays" -}}
{{- $matcher := dict "filter" "idempotency" "path" (list (dict "key" (first .))) "value" (last .) }}
{{- dict "sourced_metadata" (dict "metadata_source" "ROUTE" "metadata_matcher" $matcher) | toJson }}
{{- end }}

{{/* These three take a list of principals. They leave out empty ones, and are empty if none is left. */}}
{{- define "idempotency.all" -}}
{{- $ids := compact . }}
{{- if rest $ids }}{"and_ids":{"ids":[{{ join "," $ids }}]}}{{ else }}{{ join "" $ids }}{{ end }}
{{- end }}

{{- define "idempotency.any" -}}
{{- $ids := compact . }}
{{- if rest $ids }}{"or_ids":{"ids":[{{ join "," $ids }}]}}{{ else }}{{ join "" $ids }}{{ end }}
{{- end }}

{{- define "idempotency.none" -}}
{{- with include "idempotency.any" . }}{"not_id":{{ . }}}{{ end }}
{{- end }}
