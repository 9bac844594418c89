{{/* Whether a stopping pod of the proxies waits for its requests. */}}

{{/* The pattern of one number with its unit. */}}
{{- define "idempotency.durationTerm" -}}
[0-9]*\.?[0-9]+ ?((?i:[num]s|sec(ond)?s?|min(ute)?s?|h(ou)?rs?|days?|[shd])|m)
{{- end }}

{{/* Takes a value. It is empty unless that is a duration which the chart can read. */}}
{{- define "idempotency.isDuration" -}}
{{- $term := include "idempotency.durationTerm" . }}
{{- if regexMatch (printf "^%s( ?%s)*$" $term $term) (toString .) }}true{{ end }}
{{- end }}

{{/* Like `idempotency.seconds`, but it leaves a mistake to `validate`. */}}
{{- define "idempotency.secondsOrZero" -}}
{{- if include "idempotency.isDuration" . }}{{ include "idempotency.seconds" . }}{{ else }}0{{ end }}
{{- end }}

{{/* The whole seconds of a duration of the filter or of Go, such as "5 min" or "1m30s". */}}
{{- define "idempotency.seconds" -}}
{{- $term := include "idempotency.durationTerm" . }}
{{- if not (include "idempotency.isDuration" .) }}
  {{- fail (printf "can't read the duration %s: write a number and a unit (ms, s, m, h or d), such as \"60s\"" (toJson .)) }}
{{- end }}
{{- $units := dict "ns" 1e-9 "us" 1e-6 "ms" 1e-3 "s" 1 "m" 60 "h" 3600 "d" 86400 }}
{{- $sum := 0.0 }}
{{- range regexFindAll $term (lower .) -1 }}
  {{- $sum = addf $sum (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[num]s|[smhd]" .))) }}
{{- end }}
{{- int $sum }}
{{- end }}

{{/* Takes a setting's name, and a part of a pod as text. The setting's seconds, or nothing: no pod's mistake may stop an upgrade. */}}
{{- define "idempotency.podSeconds" -}}
{{- with regexFind (print (first .) `[\\"':= ]+([0-9]*\.?[0-9]+([num]?s|m|h))+`) (last .) }}
  {{- include "idempotency.seconds" (regexFind "[0-9.].*" .) }}
{{- end }}
{{- end }}

{{/* The seconds of the longest execute_timeout. It is 0 only if no rule is detached. */}}
{{- define "idempotency.longestExecution" -}}
{{- $longest := 0 }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- if and (ne .execution "inline") (ne .mode "off") }}
    {{- $longest = max $longest 1 (include "idempotency.seconds" .execute_timeout) }}
  {{- end }}
{{- end }}
{{- $longest }}
{{- end }}

{{/* The seconds that Istio's proxy in this pod is sure to keep running once the pod stops. */}}
{{- define "idempotency.istioDrain" -}}
{{- $drain := 5 }}
{{- /* The injection copies the mesh's settings into the pod's variables. */}}
{{- $settings := list (toJson .spec) (dig "metadata" "annotations" "proxy.istio.io/config" "" .) }}
{{- range $settings }}
  {{- $drain = include "idempotency.podSeconds" (list "terminationDrainDuration" .) | default $drain }}
{{- end }}
{{- /* It ends the drain with the last client, though an execution goes on. */}}
{{- if regexMatch "EXIT_ON_ZERO_ACTIVE_CONNECTIONS[\\\\\"': ,]+(value\":\")?true" (join " " $settings) }}
  {{- $drain = -1 }}
{{- end }}
{{- /* Kubernetes stops a native sidecar after the service. */}}
{{- range .spec.initContainers }}
  {{- if eq .name "istio-proxy" }}
    {{- $drain = $.spec.terminationGracePeriodSeconds }}
  {{- end }}
{{- end }}
{{- min $drain .spec.terminationGracePeriodSeconds }}
{{- end }}

{{/* A warning for the notes, if a pod's drain is too short. */}}
{{- define "idempotency.drainWarning" -}}
{{- $isIstio := ne .Values.target "envoy-gateway" }}
{{- $execution := include "idempotency.longestExecution" . | int }}
{{- $selector := include "idempotency.proxySelector" . | fromYaml }}
{{- if not $isIstio }}
  {{- $_ := set $selector "gateway.envoyproxy.io/owning-gateway-name" .Values.gateway }}
{{- end }}
{{- $warning := "" }}
{{- range (lookup "v1" "Pod" (ternary .Release.Namespace .Values.envoyGateway.proxyNamespace $isIstio) "").items }}
  {{- if and (not .metadata.deletionTimestamp) (include "idempotency.matches" (list $selector .metadata.labels)) }}
    {{- $drain := include "idempotency.podSeconds" (list "drain-timeout" (toJson .spec)) | default 60 | int }}
    {{- if $isIstio }}
      {{- $drain = include "idempotency.istioDrain" . | int }}
    {{- end }}
    {{- if lt $drain 0 }}
      {{- if $execution }}
        {{- $warning = printf "WARNING: the pod %s stops with its last client, and cuts off detached executions. Remove its EXIT_ON_ZERO_ACTIVE_CONNECTIONS." .metadata.name }}
      {{- end }}
    {{- else if le $drain (max $execution 5) }}
      {{- $setting := ternary "terminationDrainDuration in the annotation proxy.istio.io/config, and terminationGracePeriodSeconds," "shutdown.drainTimeout of the EnvoyProxy" $isIstio }}
      {{- $limit := ternary (printf "the execute_timeout of %d seconds" $execution) "your slowest request" (gt $execution 0) }}
      {{- $warning = printf "WARNING: the pod %s drains for only %d seconds, so a rollout cuts off requests, whose retries get 424.\nSet %s above %s." .metadata.name $drain $setting $limit }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $warning }}
{{- end }}
