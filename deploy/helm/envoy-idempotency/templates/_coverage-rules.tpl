{{/* Reads from the filter's rules what the backstop and the checks need of them. */}}

{{/* The rules with their defaults, as JSON. A malformed one is left to `validate`, which says what is wrong with it. */}}
{{- define "idempotency.coverageRules" -}}
{{- $config := include "idempotency.filter" . | fromJson }}
{{- $rules := list }}
{{- range $config.rules }}
  {{- $rule := mergeOverwrite (deepCopy $config.defaults) . }}
  {{- $match := .match | default dict }}
  {{- if include "idempotency.isWellFormed" $match }}
    {{- $headers := include "idempotency.keyHeaders" $rule | fromJsonArray }}
    {{- $rules = append $rules (dict
      "name" (toString .name)
      "mode" (dig "mode" "enforce" $rule | toString | replace "false" "off")
      "methods" ($match.methods | default (list "POST" "PATCH") | toStrings)
      "hosts" ($match.hosts | default list | toStrings)
      "path" ($match.path | default dict)
      "trustsRetries" $rule.trust_route_retries
      "keyHeaders" (compact $headers | uniq | toStrings)
      "passesWithoutHeader" (and (eq (toString $rule.missing_key) "pass") (not (has nil $headers)))
      "passesGrpc" (eq (toString $rule.grpc) "pass")
      "passesUpgrade" (eq (toString $rule.upgrade) "pass")) }}
  {{- end }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/* Takes a rule's `match`. */}}
{{- define "idempotency.isWellFormed" -}}
{{- if and (kindIs "map" .) (regexMatch `^(null|[{][}]|[{]"(exact|prefix|regex)":"[^"].*)$` (toJson .path)) }}true{{ end }}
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
  {{- $settings := omit . "name" "path" "trustsRetries" }}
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
