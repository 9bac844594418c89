{{/* `postgres.url`, with the files that the store's pods mount. */}}
{{- define "idempotency.postgresUrl" -}}
{{- $postgres := .Values.postgres }}
{{- $options := list }}
{{- if $postgres.caSecret }}
  {{- $options = append $options "sslrootcert=/etc/postgres/ca/ca.crt" }}
{{- end }}
{{- if $postgres.clientSecret }}
  {{- $options = append $options "sslcert=/etc/postgres/client/tls.crt&sslkey=/etc/postgres/client/tls.key" }}
{{- end }}
{{- $postgres.url }}
{{- with $options }}{{ ternary "&" "?" (contains "?" $postgres.url) }}{{ join "&" . }}{{ end }}
{{- end }}
