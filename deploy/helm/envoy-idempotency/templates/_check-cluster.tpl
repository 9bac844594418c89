{{/*
Compares the values with the cluster. A fault either fails at once, or is a finding: an install refuses that, and so does an upgrade that
begins to enforce. Any other names it in its notes, so that a route which was added since blocks no upgrade. The templates share a `scan`, a dict of:
  root, lists     the root, and the linter's lists in files/checks.json
  rules, gap      the enforced rules, and why no route has the retry guard, if so
  gateway         the Gateway of the Gateway API
  hasHttp3        whether a ClientTrafficPolicy gives it listeners for QUIC
  pods, pod       a pod for each set of labels among Istio's proxies, and the last of all
  routes, tables  see _check-read-routes.tpl
  backends        the backends that covered requests reach
  rewrites        see _check-rewrites.tpl
  findings        a sentence for each fault
  warnings        a sentence for each doubt, which a first install refuses too
  inline          the route tables that covered requests take, and that `routeTable` lacks
*/}}

{{/* Runs all checks once, and leaves the result for the notes in the root's `checked`. That is empty without a cluster. */}}
{{- define "idempotency.check" -}}
{{- if not (hasKey . "checked") }}
  {{- include "idempotency.checkValues" . }}
  {{- $scan := dict }}
  {{- if and .Values.checkCluster (include "idempotency.hasCluster" .) }}
    {{- $scan = dict "root" . "lists" (.Files.Get "files/checks.json" | fromJson) "rules" (include "idempotency.enforcedRules" . | fromJsonArray) }}
    {{- range list "routes" "tables" "backends" "rewrites" "findings" "warnings" "inline" }}
      {{- $_ := set $scan . list }}
    {{- end }}
    {{- /* Switching the filter off must work whatever the cluster looks like. */}}
    {{- if or .Values.enabled .Release.IsInstall }}
      {{- if not (.Capabilities.APIVersions.Has "v1/Pod") }}
        {{- fail "Helm has not asked the cluster for its APIs, so the routes can't be checked: with Helm 3, add --validate to `helm template`" }}
      {{- end }}
      {{- $_ := set $scan "gap" (include "idempotency.guardGap" .) }}
      {{- include (ternary "idempotency.checkEnvoyGateway" "idempotency.checkIstio" (eq .Values.target "envoy-gateway")) $scan }}
    {{- end }}
    {{- include "idempotency.checkSecrets" . }}
  {{- end }}
  {{- if and $scan.findings (include "idempotency.begins" .) }}
    {{- fail (printf "these routes can run a request twice, or lose its result. Change them, or add what is in brackets to `allowWarnings`:\n- %s" (join "\n- " $scan.findings)) }}
  {{- end }}
  {{- if and $scan.warnings (include "idempotency.begins" .) }}
    {{- fail (printf "the checks can't tell whether these are safe:\n- %s\nOnce you have made sure, add what is in brackets to `allowWarnings`" (join "\n- " $scan.warnings)) }}
  {{- end }}
  {{- include "idempotency.checkAcceptance" . }}
  {{- $_ := set . "checked" (omit $scan "root") }}
{{- end }}
{{- end }}

{{/* Without a cluster, even the lookup of a list is empty. */}}
{{- define "idempotency.hasCluster" -}}
{{- if lookup "v1" "Service" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* Takes the scan, an API with a kind, and namespaces, of which "" stands for all. The resources, as JSON. The API may be missing. */}}
{{- define "idempotency.list" -}}
{{- $type := index . 1 }}
{{- $items := list }}
{{- if (first .).root.Capabilities.APIVersions.Has $type }}
  {{- range slice . 2 | uniq }}
    {{- $items = concat $items ((lookup (dir $type) (base $type) . "").items | default list) }}
  {{- end }}
{{- end }}
{{- toJson $items }}
{{- end }}

{{/* Takes the scan, the name of one of its lists, and items to add unless it has them. */}}
{{- define "idempotency.add" -}}
{{- range slice . 2 }}
  {{- $items := get (first $) (index $ 1) }}
  {{- $_ := set (first $) (index $ 1) (ternary $items (append $items .) (has . $items)) }}
{{- end }}
{{- end }}

{{/* Takes the scan, a code of `validate`, a resource, and what is wrong with it. */}}
{{- define "idempotency.addFinding" -}}
{{- include "idempotency.report" (append . "findings") }}
{{- end }}

{{/* Takes the same, and `findings` or `warnings`. Leaves out what `allowWarnings` has. */}}
{{- define "idempotency.report" -}}
{{- $code := index . 1 }}
{{- $resource := index . 2 }}
{{- $id := printf "%s/%s" $resource.metadata.namespace $resource.metadata.name }}
{{- $entry := printf "%s@%s/%s" $code $resource.kind $id }}
{{- $allowed := (first .).root.Values.allowWarnings | default list }}
{{- if not (or (has $code $allowed) (has $entry $allowed) (has (printf "%s@%s/%s" $code $resource.kind $resource.metadata.name) $allowed)) }}
  {{- include "idempotency.add" (list (first .) (last .) (printf "The %s %s %s. [%s]" $resource.kind $id (index . 3) $entry)) }}
{{- end }}
{{- end }}

{{/* Takes the scan, a resource, a path in it that passes through lists, and the value there. Warns of the fields that no list has. */}}
{{- define "idempotency.checkFields" -}}
{{- $scan := first . }}
{{- $resource := index . 1 }}
{{- $path := index . 2 }}
{{- with $known := get $scan.lists.knownFields (print $resource.kind " " $path) }}
  {{- range ternary (last $) (list (last $)) (kindIs "slice" (last $)) }}
    {{- range $name, $value := . }}
      {{- if has $name (splitList " " $known) }}
        {{- include "idempotency.checkFields" (list $scan $resource (print $path "." $name) $value) }}
      {{- else }}
        {{- include "idempotency.addUnknown" (list $scan $resource (print $path "." $name)) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a resource, and the name of something in it. */}}
{{- define "idempotency.addUnknown" -}}
{{- $doubt := printf "has %s, which the checks don't know: make sure that it resends no request, and works for a detached one" (last .) }}
{{- include "idempotency.report" (list (first .) "execute-context" (index . 1) $doubt "warnings") }}
{{- end }}

{{- define "idempotency.checkSecrets" -}}
{{- $here := .Release.Namespace }}
{{- $redis := .Values.redis }}
{{- $postgres := .Values.postgres }}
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
{{- if include "idempotency.hasSettle" . }}
  {{- range include "idempotency.settleVariables" . | fromJsonArray }}
    {{- $secrets = append $secrets (list $here $.Values.settle.secret .) }}
  {{- end }}
{{- end }}
{{- range $secrets }}
  {{- $name := index . 1 }}
  {{- if and $name (not (dig "data" (last .) "" (lookup "v1" "Secret" (first .) $name))) }}
    {{- fail (printf "create the Secret %s with the key %s in the namespace %s" $name (last .) (first .)) }}
  {{- end }}
{{- end }}
{{- end }}
