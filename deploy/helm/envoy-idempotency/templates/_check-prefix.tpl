{{/* Takes the scan of a release on Istio. Warns of other releases with its records, among the resources that the other checks read. */}}
{{- define "idempotency.checkPrefix" -}}
{{- $root := .root }}
{{- $own := include "idempotency.recordsConfiguration" $root | fromJson }}
{{- $isInRoot := eq $root.Release.Namespace "istio-system" }}
{{- $others := list }}
{{- range (lookup "v1" "Pod" (ternary "" $root.Release.Namespace (and $isInRoot (not (empty $root.Values.selector)))) "").items }}
  {{- $config := dig "annotations" "envoy-idempotency/records" "{}" .metadata | fromJson }}
  {{- if and $config.store (deepEqual (pick $config.run "redis" "store") (pick $own.run "redis" "store")) }}
    {{- $store := dict "namespace" .metadata.namespace "name" (print (get .metadata.labels "app.kubernetes.io/instance") "-store") }}
    {{- $others = append $others (dict "kind" "Deployment" "metadata" $store "spec" (dict "pluginConfig" $config)) }}
  {{- end }}
{{- end }}
{{- if and $root.Values.detached (not $isInRoot) }}
  {{- $others = concat $others (include "idempotency.list" (list . "extensions.istio.io/v1alpha1/WasmPlugin" "istio-system") | fromJsonArray) }}
{{- end }}
{{- range $others }}
  {{- $store := (.spec.pluginConfig).store }}
  {{- $redis := and (kindIs "map" $store) (kindIs "map" $store.redis) $store.redis }}
  {{- $isOwn := and (eq .metadata.name (include "idempotency.store" $root)) (eq .metadata.namespace $root.Release.Namespace) }}
  {{- if and $redis (not $isOwn) (deepEqual (dig "key_prefix" "idem:" $redis) (dig "key_prefix" "idem:" $own.store.redis)) }}
    {{- $doubt := "has this release's key prefix. If both use one database, a request that passes both filters never runs, and its key is blocked. Give the newer release its own `filter.store.redis.key_prefix` before it enforces: a new prefix hides its records" }}
    {{- include "idempotency.report" (list $ "same-prefix" . $doubt "warnings") }}
  {{- end }}
{{- end }}
{{- end }}
