{{- include "idempotency.check" . }}
