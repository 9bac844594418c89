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

{{/* Takes the root, and the end of a filter's name. The patch of an EnvoyFilter that gives a waypoint's inline request a single attempt. */}}
{{- define "idempotency.singleAttemptPatch" -}}
{{- $root := first . }}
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
{{- end }}
