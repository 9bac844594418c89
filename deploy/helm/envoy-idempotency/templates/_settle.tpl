{{/* What the resources of `settle` share, and the checks of its values. */}}

{{- define "idempotency.settle" -}}
{{ .Release.Name }}-settle
{{- end }}

{{/* Not empty if `settle` runs. Without the filter a retry may run, and a question would make the service close its key. */}}
{{- define "idempotency.hasSettle" -}}
{{ if and .Values.enabled (.Values.settle).url }}true{{ end }}
{{- end }}

{{/* Its own component keeps the pod out of the store's Service, policies and disruption budget. */}}
{{- define "idempotency.settleSelector" -}}
{{- set (include "idempotency.storeSelector" . | fromYaml) "app.kubernetes.io/component" "settle" | toYaml }}
{{- end }}

{{/* The keys of `settle.secret`, each of which becomes an environment variable, as JSON. */}}
{{- define "idempotency.settleVariables" -}}
{{- prepend (include "idempotency.protectVariables" . | fromJsonArray) "IDEMPOTENCY_SETTLE_SECRET" | toJson }}
{{- end }}

{{/* The URL may hold a token, so no message shows it, and the schema doesn't check it. */}}
{{- define "idempotency.checkSettle" -}}
{{- $settle := .Values.settle | default dict }}
{{- if $settle.url }}
  {{- if not (regexMatch "^https?://[^/?#@ ]+([/?][^ ]*)?$" $settle.url) }}
    {{- fail "begin `settle.url` with http:// or https:// and a host, without a user or a password" }}
  {{- end }}
  {{- $_ := required "set `settle.secret` to the name of a Secret with the key IDEMPOTENCY_SETTLE_SECRET" $settle.secret }}
  {{- include "idempotency.checkSettlePath" . }}
  {{- range include "idempotency.rules" . | fromJsonArray }}
    {{- if not (has .mode (list "off" "shadow")) }}
      {{- include "idempotency.checkSettleLabels" . }}
    {{- end }}
  {{- end }}
{{- else if $settle.secret }}
  {{- fail "set `settle.url`, or remove `settle.secret`" }}
{{- end }}
{{- end }}

{{/* The first rule that matches the question's path must be off. A regex counts as no match. */}}
{{- define "idempotency.checkSettlePath" -}}
{{- $path := regexReplaceAll "^https?://[^/?]+/?|[?#].*" .Values.settle.url "" | print "/" | lower }}
{{- range include "idempotency.coverageRules" . | fromJsonArray }}
  {{- $match := include "idempotency.pathMatch" .path | fromJson }}
  {{- $hasPath := ternary (hasPrefix $match.path $path) (eq $match.path $path) $match.isPrefix }}
  {{- if and $hasPath (ne $match.type "regex") (has "POST" .methods) }}
    {{- if ne .mode "off" }}
      {{- fail (printf "the rule %s covers the path of `settle.url`, so a question could be taken for a payment: choose another path, or put a rule with `mode: off` for it in front" .name) }}
    {{- end }}
    {{- break }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes an enforced rule. Unless its labels identify a request, `settle` is Ready and stores no answer. */}}
{{- define "idempotency.checkSettleLabels" -}}
{{- $needed := list "key" }}
{{- $credential := "(authorization|proxy-authorization|cookie)" }}
{{- $isCredential := printf `^[{]"(authorization|cookie)":|"header":"%s"|"property":\["request"(\]|,"headers"(\]|,"%s"))` $credential $credential }}
{{- range ternary .scope list (kindIs "slice" .scope) }}
  {{- if regexMatch $isCredential (toJson . | lower) }}
    {{- fail (printf "remove `settle`: the caller of the rule %v is a credential, which is never a label, so no answer would be stored. With another `scope`, retries of earlier requests run again, so that change needs planned downtime (docs/operate/upgrade.md#planned-downtime)" $.name) }}
  {{- else if not (hasPrefix `{"constant":` (toJson .)) }}
    {{- $needed = list "key" "caller" }}
  {{- end }}
{{- end }}
{{- range ternary .labels list (kindIs "slice" .labels) }}
  {{- $needed = without $needed . }}
{{- end }}
{{- if $needed }}
  {{- fail (printf "add %s to the `labels` of the rule %v, or of `filter.defaults` if the rule has none: `settle` would store no answer. If the caller is a secret such as an API key, remove `settle` instead, because labels are readable in the store" (join " and " $needed) .name) }}
{{- end }}
{{- end }}
