{{/* What the hooks know of a revision. `idempotency chart-hook` reads it, also that of a later version. */}}

{{/* Takes the URL of PostgreSQL or Redis, and the name of a Sentinel's primary. What of that chooses the records, in one spelling. */}}
{{- define "idempotency.databaseAddress" -}}
{{- $isPostgres := hasPrefix "postgres" (first .) }}
{{- $addresses := list }}
{{- range ternary (initial .) (splitList "," (first .)) $isPostgres }}
  {{- $bare := regexReplaceAll "^ *[a-z]+://|[?].*" . "" }}
  {{- $user := regexFind "^[^/]*@" $bare }}
  {{- $host := trimPrefix $user $bare | regexFind "^[^/]*" }}
  {{- $name := trimPrefix (print $user $host) $bare | trimAll "/" | default (ternary (trimSuffix "@" $user) "0" $isPostgres) }}
  {{- $port := ternary "" (ternary ":5432" ":6379" $isPostgres) (regexMatch ":[0-9]+$" $host) }}
  {{- $options := regexFindAll "[?&](dbname|host|hostaddr|port|user)=[^&]*" . -1 | join "" | replace "?" "&" }}
  {{- $addresses = append $addresses (print (lower $host) $port "/" $name $options) }}
{{- end }}
{{- append (sortAlpha $addresses) (last .) | compact | join "," }}
{{- end }}

{{- define "idempotency.database" -}}
{{- include "idempotency.databaseAddress" (list (.Values.postgres.url | default .Values.redis.url) .Values.redis.sentinel) }}
{{- end }}

{{/* This revision, as JSON. Each of its `places` has the conditions under which a request passes the filter. */}}
{{- define "idempotency.revision" -}}
{{- $proxies := ternary (dict "gateway" .Values.gateway) .Values.selector (not (empty .Values.gateway)) | merge (dict "target" .Values.target) }}
{{- $places := list }}
{{- range $kind := list "services" "routes" "grpcRoutes" }}
  {{- range get $.Values $kind }}
    {{- $places = append $places (merge (dict $kind .) $proxies) }}
  {{- end }}
{{- end }}
{{- dict
  "number" .Release.Revision
  "enabled" (not (empty .Values.enabled))
  "database" (include "idempotency.database" .)
  "places" ($places | default (list $proxies))
  "filter" (include "idempotency.filter" . | fromJson)
  | toJson }}
{{- end }}

{{/* What the cluster runs now, in the same form. It is {} without a cluster, and until a revision has been applied. */}}
{{- define "idempotency.running" -}}
{{- if not (hasKey . "running") }}
  {{- $name := include "idempotency.store" . }}
  {{- $running := dict }}
  {{- with (lookup "apps/v1" "Deployment" .Release.Namespace $name).spec }}
    {{- $labels := dig "metadata" "labels" dict (lookup "v1" "Service" $.Release.Namespace $name) }}
    {{- $filter := dig "annotations" "envoy-idempotency/records" "{}" .template.metadata | fromJson }}
    {{- $running = dict "number" (sub $.Release.Revision 1) "enabled" (not (hasKey $labels "envoy-idempotency/filter")) "database" "" "filter" (omit $filter "run") }}
    {{- $store := first .template.spec.containers }}
    {{- $sentinel := join "\n" $store.args | regexFind "--sentinel=.*" | trimPrefix "--sentinel=" }}
    {{- range $store.env }}
      {{- if has .name (list "IDEMPOTENCY_STORE_URL" "IDEMPOTENCY_REDIS_URL") }}
        {{- $_ := set $running "database" (include "idempotency.databaseAddress" (list .value $sentinel)) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $_ := set . "running" $running }}
{{- end }}
{{- toJson .running }}
{{- end }}

{{/* Takes the root, and `live` or `replaced`. The revision in that ConfigMap, as JSON. */}}
{{- define "idempotency.storedRevision" -}}
{{- $map := lookup "v1" "ConfigMap" (first .).Release.Namespace (printf "%s-%s" (first .).Release.Name (last .)) }}
{{- dig "binaryData" (print (last .) ".json") "" $map | b64dec | default "{}" }}
{{- end }}

{{/* What a rollback may return to if this upgrade fails, as JSON. After an upgrade that has failed too, that stays the same. */}}
{{- define "idempotency.replaced" -}}
{{- $replaced := include "idempotency.storedRevision" (list . "replaced") | fromJson }}
{{- $live := (include "idempotency.storedRevision" (list . "live") | fromJson).number | int }}
{{- if not (and (lt (int $replaced.number) $live) (le $live (int $replaced.through))) }}
  {{- $replaced = include "idempotency.running" . | fromJson }}
{{- end }}
{{- set $replaced "through" .Release.Revision | toJson }}
{{- end }}

{{/* Not empty for an install, and for an upgrade from a revision that enforces no rule to one that does. */}}
{{- define "idempotency.begins" -}}
{{- $running := include "idempotency.running" . | fromJson }}
{{- $hasEnforced := false }}
{{- range ternary ($running.filter).rules list (not (empty $running.enabled)) }}
  {{- $hasEnforced = or $hasEnforced (eq (toString (.mode | default ($running.filter.defaults).mode | default "enforce")) "enforce") }}
{{- end }}
{{- if or .Release.IsInstall (and (include "idempotency.isEnforcing" .) (not $hasEnforced)) }}true{{ end }}
{{- end }}

{{/* Takes the root and the suffix of a name. The beginning of a resource of the release. */}}
{{- define "idempotency.metadata" -}}
{{- $root := first . -}}
name: {{ $root.Release.Name }}-{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- include "idempotency.labels" $root | nindent 2 }}
{{- end }}

{{/* The container that judges this revision, without its last arguments. The pod needs the next two templates. */}}
{{- define "idempotency.compareContainer" -}}
name: compare
{{ include "idempotency.container" . }}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
- { name: revisions, mountPath: /etc/revisions, readOnly: true }
args:
- chart-hook
- compare
- --release={{ .Release.Name }}
- --namespace={{ .Release.Namespace }}
- /etc/revisions
{{- end }}

{{- define "idempotency.compareAnnotation" -}}
envoy-idempotency/revision: {{ include "idempotency.revision" . | quote }}
{{- end }}

{{- define "idempotency.compareVolume" -}}
name: revisions
projected:
  sources:
  - downwardAPI:
      items:
      - path: next.json
        fieldRef: { fieldPath: "metadata.annotations['envoy-idempotency/revision']" }
  {{- range list "live" "enforced" "replaced" }}
  - configMap: { name: {{ $.Release.Name }}-{{ . }}, optional: true }
  {{- end }}
{{- end }}

{{/* Tells this PostgreSQL from others in names and labels. */}}
{{- define "idempotency.databaseId" -}}
{{ include "idempotency.database" . | sha256sum | trunc 8 }}
{{- end }}

{{/* The suffix of the ConfigMap which says that this PostgreSQL has had the table. */}}
{{- define "idempotency.tableMarker" -}}
table-{{ include "idempotency.databaseId" . }}
{{- end }}
