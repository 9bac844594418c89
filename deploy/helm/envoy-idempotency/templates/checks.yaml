{{- include "idempotency.checkValues" . }}
{{- /* Without a cluster, as in `helm template`, every lookup is empty. */}}
{{- if and .Values.checkCluster (lookup "v1" "Namespace" "" "kube-system") }}
  {{- /* Switching the filter off must work whatever the cluster looks like. */}}
  {{- if or .Values.enabled .Release.IsInstall }}
    {{- include (ternary "idempotency.checkEnvoyGateway" "idempotency.checkIstio" (eq .Values.target "envoy-gateway")) . }}
  {{- end }}
  {{- $here := .Release.Namespace }}
  {{- $redis := .Values.redis }}
  {{- $postgres := include "idempotency.postgres" . | fromJson }}
  {{- $token := .Values.store.tokenSecret }}
  {{- $secrets := list
    (list $here $redis.passwordSecret.name $redis.passwordSecret.key)
    (list $here .Values.imagePullSecret ".dockerconfigjson")
    (list $here .Values.module.caSecret "ca.crt")
    (list $here $redis.caSecret "ca.crt")
    (list $here $redis.clientSecret "tls.key")
    (list $here $postgres.passwordSecret.name $postgres.passwordSecret.key)
    (list $here $postgres.caSecret "ca.crt")
    (list $here $postgres.clientSecret "tls.key")
    (list $here $token.name $token.key) }}
  {{- if and (eq .Values.target "envoy-gateway") .Values.envoyGateway.createEnvoyProxy }}
    {{- $there := .Values.envoyGateway.proxyNamespace }}
    {{- $secrets = append $secrets (list $there $token.name $token.key) }}
    {{- range include "idempotency.protectVariables" . | fromJsonArray }}
      {{- $secrets = append $secrets (list $there $.Values.envoyGateway.protectSecret .) }}
    {{- end }}
  {{- end }}
  {{- range $secrets }}
    {{- $name := index . 1 }}
    {{- if and $name (not (dig "data" (last .) "" (lookup "v1" "Secret" (first .) $name))) }}
      {{- fail (printf "create the Secret %s with the key %s in the namespace %s" $name (last .) (first .)) }}
    {{- end }}
  {{- end }}
  {{- /* An upgrade that passed with 0.5.0 must still pass, so it has these in its notes. */}}
  {{- if .Release.IsInstall }}
    {{- with (include "idempotency.scanRoutes" . | fromJson).findings }}
      {{- fail (printf "these routes can run a request twice, or lose its result. Change them, or add what is in brackets to `allowWarnings`:\n- %s" (join "\n- " .)) }}
    {{- end }}
  {{- end }}
{{- end }}
