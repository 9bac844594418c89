{{/* Reads from the filter's rules what the backstop and the checks need of them. */}}

{{/* The rules with their defaults, as JSON. The schema refuses their names in camel case. */}}
{{- define "idempotency.rules" -}}
{{- $config := include "idempotency.filter" . | fromJson }}
{{- $rules := list }}
{{- range $config.rules }}
  {{- $builtIn := dict "mode" "enforce" "execution" "inline" "max_request_body_bytes" 1048576 "match" dict }}
  {{- /* A rule's own header wins over the `key.from` of the defaults. */}}
  {{- $rule := mergeOverwrite $builtIn (omit (deepCopy $config.defaults) (ternary "key" "" (hasKey . "header"))) . }}
  {{- $rules = append $rules (set $rule "mode" (toString $rule.mode | replace "false" "off")) }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/*
What each rule covers, as JSON. A malformed one is left to `validate`, which says what is wrong with it. The backstop leaves out the
`keyedMethods`, because an upgrade keeps the module of 0.12.0 at first, which doesn't cover them.
*/}}
{{- define "idempotency.coverageRules" -}}
{{- $rules := list }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- if and (kindIs "map" .match) (regexMatch `^(null|[{][}]|[{]"(exact|prefix|regex)":"[^"].*)$` (toJson .match.path)) }}
    {{- $headers := include "idempotency.keyHeaders" . | fromJsonArray }}
    {{- $rules = append $rules (dict
      "name" (toString .name)
      "mode" .mode
      "methods" (.match.methods | default (list "POST" "PATCH") | join " " | upper | splitList " ")
      "keyedMethods" (ternary (list "PUT" "DELETE") list (empty .match.methods))
      "hosts" (.match.hosts | default list | toStrings)
      "path" (include "idempotency.unescapedPath" (.match.path | default dict) | fromJson)
      "trustsRetries" .trust_route_retries
      "keyHeaders" (compact $headers | uniq | toStrings)
      "passesWithoutHeader" (and (eq (toString .missing_key) "pass") (not (has nil $headers)))
      "passesGrpc" (eq (toString .grpc) "pass")
      "passesUpgrade" (eq (toString .upgrade) "pass")) }}
  {{- end }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/* Takes a dict with a path or a regex. The same as JSON, with the path decoded as by the filter, which also decodes what results. */}}
{{- define "idempotency.unescapedPath" -}}
{{- with .regex }}
  {{- /* The filter takes spaces in a counted repetition, where RE2 would read text. */}}
  {{- $_ := set $ "regex" (regexReplaceAll `(\\.)|([{])\s*([0-9]+)\s*(,?)\s*([0-9]*)\s*([}])` . "${1}${2}${3}${4}${5}${6}") }}
{{- end }}
{{- $path := toJson . }}
{{- range omit . "regex" | toJson | splitList "%" | rest }}
  {{- with regexFind "(?i)%(2[124-9a-e]|[37][0-9a-e]|[46][0-9a-f]|5[0-9abd-f])" $path }}
    {{- $path = replace . (replace "%" "0x" . | int | printf `\u%04x`) $path | fromJson | toJson }}
  {{- end }}
{{- end }}
{{- $path }}
{{- end }}

{{/* Takes a rule. For each part of each source of its key, the header's name or null, as JSON. */}}
{{- define "idempotency.keyHeaders" -}}
{{- $parts := list (dict "header" (.header | default "Idempotency-Key")) }}
{{- if and (kindIs "map" .key) (kindIs "slice" .key.from) }}
  {{- $parts = list }}
  {{- range .key.from }}
    {{- if and (kindIs "map" .) (kindIs "slice" .all) }}
      {{- $parts = concat $parts .all }}
    {{- else }}
      {{- $parts = append $parts . }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $headers := list }}
{{- range $parts }}
  {{- $headers = append $headers (and (kindIs "map" .) .header) }}
{{- end }}
{{- toJson $headers }}
{{- end }}

{{/* Those rules as JSON, with neighbours that differ only in name and path as one, so that many `paths` keep the backstop small. */}}
{{- define "idempotency.ruleGroups" -}}
{{- $groups := list }}
{{- $previous := dict }}
{{- range include "idempotency.coverageRules" . | fromJsonArray }}
  {{- $settings := omit . "name" "path" "trustsRetries" "keyedMethods" }}
  {{- if not (deepEqual $settings $previous) }}
    {{- $groups = append $groups (merge (dict "names" list "paths" list) $settings) }}
  {{- end }}
  {{- $previous = $settings }}
  {{- $group := last $groups }}
  {{- $_ := set $group "names" (append $group.names .name) }}
  {{- $_ := set $group "paths" (append $group.paths (.path | default (dict "prefix" "/"))) }}
{{- end }}
{{- toJson $groups }}
{{- end }}
