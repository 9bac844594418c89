{{/* Finds where _guard.tpl doesn't keep a route's retries from running a request twice. */}}

{{/* Why the guard doesn't cover the release's detached requests. Empty if it does. */}}
{{- define "idempotency.guardGap" -}}
{{- $values := .Values }}
{{- $ownProxy := and (eq $values.target "envoy-gateway") (not $values.envoyGateway.createEnvoyProxy) }}
{{- if and $values.detached $ownProxy $values.checkCluster (not (include "idempotency.ownProxyHasGuard" .)) -}}
  the Gateway's EnvoyProxy lacks the retry guard of the chart's `bootstrap`
{{- end }}
{{- end }}

{{/* Not empty if an enforced rule has no guard on any route. */}}
{{- define "idempotency.hasUnguardedRule" -}}
{{- include "idempotency.guardGap" . }}
{{- range include "idempotency.enforcedRules" . | fromJsonArray }}
  {{- if .trustsRetries }}true{{ end }}
{{- end }}
{{- end }}

{{- define "idempotency.ownProxyHasGuard" -}}
{{- with lookup "gateway.networking.k8s.io/v1" "Gateway" (include "idempotency.gatewayNamespace" .) .Values.gateway }}
  {{- $bootstrap := (include "idempotency.envoyProxyOf" . | fromJson).bootstrap | toJson }}
  {{- if contains "idempotency_bytes_sent" $bootstrap }}true{{ end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a patching resource, and one of its patches of a cluster. A cluster's own filters replace the guard. */}}
{{- define "idempotency.checkClusterPatch" -}}
{{- $scan := first . }}
{{- $resource := index . 1 }}
{{- with regexFind (join "|" $scan.lists.unguardedClusterFields | replace "_" "_?" | print "(?i)") (toJson (last .)) }}
  {{- $gap := printf "the retry guard doesn't cover a cluster with the %s of the %s %s/%s" . $resource.kind $resource.metadata.namespace $resource.metadata.name }}
  {{- $_ := set $scan "gap" ($scan.gap | default $gap) }}
{{- end }}
{{- end }}
