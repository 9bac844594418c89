{{/* What the hooks know of a revision. `idempotency chart-hook` reads it, also that of a later version. */}}

{{/* Takes a URL of PostgreSQL or Redis. The same without its scheme, user and options, which don't choose the records. */}}
{{- define "idempotency.databaseAddress" -}}
{{- regexReplaceAll "[a-z]+://([^/@]*@)?|[?].*" . "" }}
{{- end }}

{{- define "idempotency.database" -}}
{{- include "idempotency.databaseAddress" (.Values.postgres.url | default .Values.redis.url) }}
{{- end }}

{{/* This revision, as JSON. Each of its `places` has the conditions under which a request passes the filter. */}}
{{- define "idempotency.revision" -}}
{{- $proxies := ternary (dict "gateway" .Values.gateway) .Values.selector (not (empty .Values.gateway)) }}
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
    {{- range (first .template.spec.containers).env }}
      {{- if has .name (list "IDEMPOTENCY_STORE_URL" "IDEMPOTENCY_REDIS_URL") }}
        {{- $_ := set $running "database" (include "idempotency.databaseAddress" .value) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $_ := set . "running" $running }}
{{- end }}
{{- toJson .running }}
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

{{/* The container that judges this revision, without its last argument. The pod needs the next two templates. */}}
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
{{- with .Values.allowChange }}
- --allow={{ . }}
{{- end }}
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
