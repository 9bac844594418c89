{{/* What keeps a route's retries from running a payment twice, with `detached`. */}}

{{/*
The router's part of the retry guard, in an execution listener. It can't tell a refused HTTP/2 stream from a request that ran. So
where every rule vouches for the routes' retries, it counts no bytes, and stops only the retry of a response.
*/}}
{{- define "idempotency.retryGuard" -}}
{{- $isTrusted := true }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- $isTrusted = and $isTrusted .trust_route_retries }}
{{- end }}
{{- $filters := .Files.Get "files/retry-guard.yaml" | trim }}
{{- ternary $filters (replace "%UPSTREAM_WIRE_BYTES_SENT%" "0" $filters) (not $isTrusted) }}
{{- end }}

{{/*
The metadata of a route or a node without which a module of 0.11.0 or earlier allows the retries of an inline request. The clients'
router belongs to the control plane, and has no guard.
*/}}
{{- define "idempotency.singleAttempt" -}}
idempotency_retry_guard: { single_attempt: "true" }
{{- end }}

{{/* Takes the root, and the end of a filter's name. The patch of an EnvoyFilter that gives an inline request a single attempt. */}}
{{- define "idempotency.singleAttemptPatch" -}}
{{- $root := first . }}
{{- if eq $root.Values.target "istio-waypoint" }}
# No patch reaches the routes of the requests that run inline, so a filter forbids their retries.
- applyTo: HTTP_FILTER
  match: {{- include "idempotency.clientsRouter" $root | nindent 4 }}
  patch:
    operation: INSERT_BEFORE
    value:
      name: {{ include "idempotency.execution" $root }}{{ last . }}
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
        extension_config:
          name: single_attempt
          typed_config:
            "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
            mutations:
              request_mutations:
              - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: x-envoy-max-retries, value: "0" } }
        {{- include "idempotency.onlyIfState" (list "wasm.idempotency" "(executing|unprotected) .*") | nindent 8 }}
{{- else }}
# A request that runs inline is not retried.
- applyTo: HTTP_ROUTE
  match: { context: {{ ternary "GATEWAY" "SIDECAR_INBOUND" (eq $root.Values.target "istio-gateway") }} }
  patch:
    operation: MERGE
    value:
      metadata: { filter_metadata: { {{ include "idempotency.singleAttempt" $root }} } }
{{- end }}
{{- end }}
