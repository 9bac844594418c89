{{/*
Stops a first install at the risks in the values that only the user can judge, until `allowWarnings` has their codes. An upgrade
passes, because the release has them already.
*/}}
{{- define "idempotency.checkAcceptance" -}}
{{- $risks := dict }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- with and (ne .mode "off") (include "idempotency.forgeableHeader" .scope) }}
    {{- $_ := set $risks "scope-forgeable" (printf "The chart can't see what sets %s, the header that identifies the caller. If a client can send it, that client can get another caller's stored responses. Use a token's claim as `scope`, or let your authentication overwrite the header in every request" .) }}
  {{- end }}
{{- end }}
{{- if and .Values.redis.sentinel (not .Values.redis.minReplicas) }}
  {{- $_ := set $risks "store-replica" "Sentinel can promote a replica, but the store waits for none. After a failover, retries of the latest payments can run again. Set `redis.minReplicas` to the number of replicas" }}
{{- end }}
{{- /* Also in shadow mode, and without the filter: the step that enforces is an upgrade. */}}
{{- with include "idempotency.backstopRemedy" . }}
  {{- $_ := set $risks "no-backstop" (printf "There is no backstop. While the filter is missing, as after a failed pull of its module, payments run unprotected, and a retry runs them twice. To refuse them then, %s" .) }}
{{- end }}
{{- $refused := list }}
{{- range $code, $risk := $risks }}
  {{- if not (has $code ($.Values.allowWarnings | default list)) }}
    {{- $refused = append $refused (printf "%s. [%s]" $risk $code) }}
  {{- end }}
{{- end }}
{{- if and .Release.IsInstall $refused }}
  {{- fail (printf "the chart can't tell whether these values are safe:\n- %s\nOnce you have made sure, add what is in brackets to `allowWarnings`" (join "\n- " $refused)) }}
{{- end }}
{{- end }}

{{/* Takes a scope. A header in it with which a client may pose as another caller. A credential or a token's subject prevents that. */}}
{{- define "idempotency.forgeableHeader" -}}
{{- $header := "" }}
{{- $isProven := false }}
{{- range ternary . list (kindIs "slice" .) }}
  {{- if kindIs "map" . }}
    {{- $name := .header | default "" | toString | lower }}
    {{- if and (kindIs "slice" .property) (regexMatch "^request headers [^ ]+$" (join " " .property)) }}
      {{- $name = last .property | toString | lower }}
    {{- end }}
    {{- if or .authorization (eq (toString .jwt_claim) "sub") }}
      {{- $isProven = true }}
    {{- else if not (has $name (list "" "authorization" "proxy-authorization" "cookie")) }}
      {{- $header = $name }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $isProven }}{{ $header }}{{ end }}
{{- end }}
