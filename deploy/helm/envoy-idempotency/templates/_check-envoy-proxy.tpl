{{/* Checks that the Gateway's pods have the store's cluster, its token, and the filter's place. */}}

{{/* Takes a Gateway. The spec of the EnvoyProxy of its class, as JSON. */}}
{{- define "idempotency.envoyProxyOfClass" -}}
{{- $spec := dict }}
{{- with dig "spec" "parametersRef" nil (lookup "gateway.networking.k8s.io/v1" "GatewayClass" "" .spec.gatewayClassName) }}
  {{- $spec = (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" (.namespace | default "") .name).spec | default dict }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* Takes a Gateway. The spec of the EnvoyProxy that its pods get, as JSON. */}}
{{- define "idempotency.envoyProxyOf" -}}
{{- $spec := include "idempotency.envoyProxyOfClass" . | fromJson }}
{{- $name := dig "infrastructure" "parametersRef" "name" "" .spec }}
{{- if and $name (not $spec.mergeGateways) }}
  {{- $own := (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" .metadata.namespace $name).spec | default dict }}
  {{- $spec = ternary $own (merge (deepCopy $own) $spec) (eq ($own.mergeType | default "Replace") "Replace") }}
{{- end }}
{{- toJson $spec }}
{{- end }}

{{/* Takes the scan. */}}
{{- define "idempotency.checkEnvoyProxy" -}}
{{- $root := .root }}
{{- $gateway := .gateway }}
{{- $ofClass := include "idempotency.envoyProxyOfClass" $gateway | fromJson }}
{{- $name := dig "infrastructure" "parametersRef" "name" "" $gateway.spec }}
{{- $command := printf "helm template %s CHART -n %s -f values.yaml --set envoyGateway.createEnvoyProxy=true --show-only templates/envoy-proxy.yaml" $root.Release.Name $root.Release.Namespace }}
{{- $advice := printf "copy the fields of `%s` into it, and set `envoyGateway.createEnvoyProxy` to false" $command }}
{{- if $root.Values.envoyGateway.createEnvoyProxy }}
  {{- if and $name (ne $name $root.Release.Name) }}
    {{- fail (printf "the Gateway has the EnvoyProxy %s: %s" $name $advice) }}
  {{- end }}
  {{- if or $ofClass.mergeGateways $ofClass.bootstrap $ofClass.filterOrder (dig "provider" "kubernetes" "envoyDeployment" "container" "env" nil $ofClass) (dig "provider" "kubernetes" "envoyDaemonSet" nil $ofClass) }}
    {{- fail (printf "the EnvoyProxy of the GatewayClass has settings that the chart's can't be merged with: %s" $advice) }}
  {{- end }}
  {{- if and $root.Values.enabled (not $name) }}
    {{- fail "the Gateway's pods lack the store's cluster and token: install with `--set enabled=false` first, and follow the notes" }}
  {{- end }}
{{- else }}
  {{- $spec := include "idempotency.envoyProxyOf" $gateway | fromJson }}
  {{- $wanted := dict "bootstrap" (include "idempotency.storeCluster" $root) "provider" "IDEMPOTENCY_STORE_TOKEN" }}
  {{- range $field, $text := $wanted }}
    {{- if not (contains $text (toJson (get $spec $field))) }}
      {{- fail (printf "the Gateway's EnvoyProxy lacks %s in `%s`: %s" $text $field $advice) }}
    {{- end }}
  {{- end }}
  {{- range include "idempotency.executions" $root | fromJsonArray }}
    {{- if and $root.Values.detached (not (contains .name (toJson $spec.bootstrap))) }}
      {{- fail (printf "the Gateway's EnvoyProxy lacks the execution listener of %s in `bootstrap`: %s" .table $advice) }}
    {{- end }}
  {{- end }}
  {{- $entries := list }}
  {{- range $spec.filterOrder }}
    {{- if regexMatch "wasm|credential_injector" (toJson .) }}
      {{- $entries = append $entries . }}
    {{- end }}
  {{- end }}
  {{- if ne (toJson $entries) (include "idempotency.filterOrder" $root | fromYamlArray | toJson) }}
    {{- fail (printf "the filter could replay before authentication: in `filterOrder` of the Gateway's EnvoyProxy, only the chart's entries may name wasm or credential_injector, in the chart's order. Remove the others, %s" $advice) }}
  {{- end }}
{{- end }}
{{- if $root.Values.enabled }}
  {{- include "idempotency.checkGatewayPods" (list $root $gateway $ofClass.mergeGateways) }}
{{- end }}
{{- end }}

{{/*
Takes the root, the Gateway, and whether its class merges Gateways. If the filter lacks a variable, Envoy may reject the new
listener and keep the one without the filter. A terminating pod counts, because it still serves its connections.
*/}}
{{- define "idempotency.checkGatewayPods" -}}
{{- $root := first . }}
{{- $gateway := index . 1 }}
{{- $release := $root.Release }}
{{- $creates := $root.Values.envoyGateway.createEnvoyProxy }}
{{- $namespace := $root.Values.envoyGateway.proxyNamespace }}
{{- $selector := ternary
  (dict "gateway.envoyproxy.io/owning-gatewayclass" $gateway.spec.gatewayClassName)
  (dict "gateway.envoyproxy.io/owning-gateway-name" $gateway.metadata.name "gateway.envoyproxy.io/owning-gateway-namespace" $gateway.metadata.namespace)
  (not (empty (last .))) }}
{{- /* An upgrade that adds a key must pass, since only it can give the pods that key. Their old listener has the filter. */}}
{{- $isProtected := and $creates (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyExtensionPolicy" $release.Namespace $release.Name) }}
{{- /* A Gateway has no pods until the EnvoyProxy that it names exists. */}}
{{- $found := and $creates (not (lookup "gateway.envoyproxy.io/v1alpha1" "EnvoyProxy" $gateway.metadata.namespace $release.Name)) }}
{{- range $pod := (lookup "v1" "Pod" $namespace "").items }}
  {{- if and (not (has $pod.status.phase (list "Succeeded" "Failed"))) (include "idempotency.matches" (list $selector $pod.metadata.labels)) }}
    {{- $found = true }}
    {{- range $pod.spec.containers }}
      {{- $missing := include "idempotency.missingVariable" (list $root .) }}
      {{- if and (eq .name "envoy") $missing (not $isProtected) }}
        {{- fail (printf "the pod %s lacks the variable %s, and could run requests unprotected: keep `enabled` false until the Gateway's EnvoyProxy has that variable and all older pods have ended" $pod.metadata.name $missing) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if not $found }}
  {{- fail (printf "the Gateway has no pod in the namespace %s: correct `envoyGateway.proxyNamespace`, or wait for its pods" $namespace) }}
{{- end }}
{{- end }}
