{{/*
The requests that the filter's rules protect, as principals of Envoy's RBAC, in JSON.

A working filter leaves its log line on each covered request, and on each that has a key in a header. So without such a header,
these principals must match no more than the rules do. With one, they also take other spellings of a host or a path.
*/}}

{{/* The rules with their defaults, as JSON. */}}
{{- define "idempotency.coverageRules" -}}
{{- $config := include "idempotency.filter" . | fromJson }}
{{- $rules := list }}
{{- range $config.rules }}
  {{- $rule := mergeOverwrite (deepCopy $config.defaults) . }}
  {{- $match := .match | default dict }}
  {{- $sources := list }}
  {{- range dig "key" "from" list $rule | default (list (dict "header" ($rule.header | default "Idempotency-Key"))) }}
    {{- $sources = concat $sources (.all | default (list .)) }}
  {{- end }}
  {{- $headers := list }}
  {{- range $sources }}
    {{- $headers = append $headers .header }}
  {{- end }}
  {{- $rules = append $rules (dict
    "name" (toString .name)
    "mode" (dig "mode" "enforce" $rule | toString | replace "false" "off")
    "methods" ($match.methods | default (list "POST" "PATCH"))
    "hosts" $match.hosts
    "path" ($match.path | default dict)
    "keyHeaders" (compact $headers | uniq)
    "passesWithoutHeader" (and (eq (toString $rule.missing_key) "pass") (not (has nil $headers)))
    "passesGrpc" (eq (toString $rule.grpc) "pass")
    "passesUpgrade" (eq (toString $rule.upgrade) "pass")) }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/* Takes the root. As in the filter, a route's metadata decides, or else the first rule that matches. */}}
{{- define "idempotency.covered" -}}
{{- $covered := list }}
{{- $exempt := list }}
{{- $exemptByName := list }}
{{- range include "idempotency.coverageRules" . | fromJsonArray }}
  {{- $method := include "idempotency.methodOfRule" . }}
  {{- $host := include "idempotency.hostOfRule" . }}
  {{- $path := include "idempotency.pathAsSent" . }}
  {{- $isNamed := include "idempotency.routeSays" (list "rule" (dict "string_match" (dict "exact" .name))) }}
  {{- with include "idempotency.passes" . }}
    {{- $exempt = append $exempt (include "idempotency.all" (list $method $host $path .)) }}
    {{- $exemptByName = append $exemptByName (include "idempotency.all" (list $isNamed .)) }}
  {{- end }}
  {{- if eq .mode "enforce" }}
    {{- $covered = append $covered (include "idempotency.all" (list $method $host $path (include "idempotency.none" $exempt))) }}
    {{- $covered = append $covered (include "idempotency.coveredRespelt" .) }}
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
Takes a rule. The requests with a key whose host or path a service may read as the rule's. No exemption counts for them, since
`/open/../payments` only begins like one.
*/}}
{{- define "idempotency.coveredRespelt" -}}
{{- $unclearHost := include "idempotency.headerMatches" (list ":authority" `.*[@,/\\?#% ].*|[^\[]*:.*[^0-9].*|\.?(:[0-9]*)?`) }}
{{- $unclearPath := include "idempotency.pathMatches" `.*([%;\\]|/[/.]).*` }}
{{- $parts := list (include "idempotency.hasHeader" .keyHeaders) (include "idempotency.methodOfRule" .) }}
{{- $parts = append $parts (include "idempotency.any" (list $unclearHost $unclearPath)) }}
{{- with include "idempotency.hostOfRule" . }}
  {{- $parts = append $parts (include "idempotency.any" (list . $unclearHost)) }}
{{- end }}
{{- if .path.regex }}
  {{- $parts = append $parts (include "idempotency.any" (list (include "idempotency.pathAsSent" .) $unclearPath)) }}
{{- else if .path }}
  {{- $parts = append $parts (include "idempotency.pathRespelt" .path) }}
{{- end }}
{{- if .keyHeaders }}{{ include "idempotency.all" $parts }}{{ end }}
{{- end }}

{{/* Takes a rule. Those of its requests that it lets pass without a claim. Empty if there are none. */}}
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

{{- define "idempotency.methodOfRule" -}}
{{- $methods := list }}
{{- range .methods }}
  {{- $methods = append $methods (regexQuoteMeta .) }}
{{- end }}
{{- include "idempotency.headerMatches" (list ":method" (join "|" $methods)) }}
{{- end }}

{{/* Empty for all hosts. */}}
{{- define "idempotency.hostOfRule" -}}
{{- $names := list }}
{{- range .hosts }}
  {{- $names = append $names (trimSuffix "." . | regexQuoteMeta | replace `\*` ".+") }}
{{- end }}
{{- if and $names (not (has "*" .hosts)) }}
  {{- include "idempotency.headerMatches" (list ":authority" (printf `(%s)\.?(:[0-9]*)?` (join "|" $names))) }}
{{- end }}
{{- end }}

{{/* Takes a rule. Unless it is off, it ignores case and a final slash. Empty for all paths. */}}
{{- define "idempotency.pathAsSent" -}}
{{- $path := .path }}
{{- $isLenient := ne .mode "off" }}
{{- $matchers := list }}
{{- if and $path.regex $isLenient }}
  {{- $regex := printf "(?i:%s%s)/?" $path.regex (ternary "{0,1}" "" (hasSuffix "/" $path.regex)) }}
  {{- $matchers = list (dict "safe_regex" (dict "regex" $regex)) }}
{{- else if $path.regex }}
  {{- $matchers = list (dict "safe_regex" (dict "regex" $path.regex)) }}
{{- else if $path }}
  {{- $text := $path.exact | default $path.prefix }}
  {{- $matchers = list (merge (dict "ignore_case" $isLenient) $path) }}
  {{- if and $isLenient (or $path.exact (hasSuffix "/" $text)) (ne $text "/") }}
    {{- $other := ternary (trimSuffix "/" $text) (print $text "/") (hasSuffix "/" $text) }}
    {{- $matchers = append $matchers (dict "exact" $other "ignore_case" true) }}
  {{- end }}
{{- end }}
{{- $principals := list }}
{{- range $matchers }}
  {{- $principals = append $principals (dict "url_path" (dict "path" .) | toJson) }}
{{- end }}
{{- include "idempotency.any" $principals }}
{{- end }}

{{/* Takes a rule's exact path or prefix. Also its spellings with escapes, parameters or further slashes, and each path with `..`. */}}
{{- define "idempotency.pathRespelt" -}}
{{- $dot := `(\.|%(25)*2e)` }}
{{- $slash := printf `(%s?(;[^/]*)?([/\\]|%%(25)*(2f|5c)))` $dot }}
{{- $text := .exact | default .prefix }}
{{- $spelt := "" }}
{{- range trimSuffix "/" $text | splitList "" }}
  {{- $escapes := list (lower . | printf "%x") (upper . | printf "%x") | uniq | join "|" }}
  {{- $spelt = print $spelt (ternary (print $slash "+") (printf "(%s|%%(25)*(%s))" (regexQuoteMeta .) $escapes) (eq . "/")) }}
{{- end }}
{{- $end := ".*" }}
{{- if .exact }}
  {{- $end = printf "(%s+%s?)?(;[^/]*)?" $slash $dot }}
{{- else if hasSuffix "/" $text }}
  {{- $end = printf "(;.*|%s.*)?" $slash }}
{{- end }}
{{- include "idempotency.pathMatches" (printf `%s%s|.*%s%s{2}(;.*|%s.*)?` $spelt $end $slash $dot $slash) }}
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
