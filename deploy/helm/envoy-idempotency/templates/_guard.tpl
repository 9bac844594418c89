{{/* What keeps a route's retries from running a payment twice, with `detached`. */}}

{{/*
The router's part of the retry guard, in an execution listener. It can't tell a refused HTTP/2 stream from a request that ran. So
where every rule vouches for the routes' retries, it counts no bytes, and stops only the retry of a response.
*/}}
{{- define "idempotency.retryGuard" -}}
{{- $config := include "idempotency.filter" . | fromJson }}
{{- $isTrusted := true }}
{{- range $config.rules }}
  {{- $isTrusted = and $isTrusted (dig "trust_route_retries" $config.defaults.trust_route_retries .) }}
{{- end }}
{{- $filters := .Files.Get "files/retry-guard.yaml" | trim }}
{{- if $isTrusted }}
  {{- $filters = replace "%UPSTREAM_WIRE_BYTES_SENT%" "0" $filters }}
{{- end }}
{{- $filters }}
{{- end }}

{{/*
The metadata of a route or a node by which the filter forbids all retries of a request that runs inline. The clients' router
belongs to the control plane, and has no guard.
*/}}
{{- define "idempotency.singleAttempt" -}}
idempotency_retry_guard: { single_attempt: "true" }
{{- end }}

{{/* Takes the context of an EnvoyFilter's patch. Gives that metadata to each route. */}}
{{- define "idempotency.singleAttemptPatch" -}}
# A request that runs inline is not retried.
- applyTo: HTTP_ROUTE
  match: { context: {{ . }} }
  patch:
    operation: MERGE
    value:
      metadata: { filter_metadata: { {{ include "idempotency.singleAttempt" . }} } }
{{- end }}
