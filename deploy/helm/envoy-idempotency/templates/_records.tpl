{{/* How a pod reaches the records in Redis or PostgreSQL. The store service and `settle` share all of it. */}}

{{/* The command's arguments, as JSON. */}}
{{- define "idempotency.databaseArguments" -}}
{{- $redis := .Values.redis }}
{{- $password := .Values.postgres.passwordSecret }}
{{- list
  (and $redis.user (print "--redis-user=" $redis.user))
  (and $redis.cluster "--cluster")
  (and $redis.sentinel (print "--sentinel=" $redis.sentinel))
  (and $redis.caSecret "--redis-ca=/etc/redis/ca/ca.crt")
  (and $redis.clientSecret "--redis-client-cert=/etc/redis/client/tls.crt")
  (and $redis.clientSecret "--redis-client-key=/etc/redis/client/tls.key")
  (and $password.name (print "--store-password-file=/etc/postgres/password/" $password.key))
  | compact | toJson }}
{{- end }}

{{- define "idempotency.databaseVariables" -}}
{{- if .Values.postgres.url }}
- { name: IDEMPOTENCY_STORE_URL, value: {{ include "idempotency.postgresUrl" . | quote }} }
{{- else }}
- { name: IDEMPOTENCY_REDIS_URL, value: {{ quote .Values.redis.url }} }
{{- end }}
{{- if .Values.redis.passwordSecret.name }}
- name: REDIS_PASSWORD
  valueFrom: { secretKeyRef: {{ toJson .Values.redis.passwordSecret }} }
{{- end }}
{{- end }}

{{/* The Secret of each volume, as JSON. Its name is empty if the volume isn't needed. */}}
{{- define "idempotency.databaseSecrets" -}}
{{- $postgres := .Values.postgres }}
{{- if $postgres.url }}
  {{- dict "ca" $postgres.caSecret "client" $postgres.clientSecret "password" $postgres.passwordSecret.name | toJson }}
{{- else }}
  {{- dict "ca" .Values.redis.caSecret "client" .Values.redis.clientSecret | toJson }}
{{- end }}
{{- end }}

{{- define "idempotency.databaseMounts" -}}
{{- $folder := ternary "/etc/redis" "/etc/postgres" (empty .Values.postgres.url) }}
{{- range $volume, $secret := include "idempotency.databaseSecrets" . | fromJson }}
{{- if $secret }}
- { name: {{ $volume }}, mountPath: {{ $folder }}/{{ $volume }}, readOnly: true }
{{- end }}
{{- end }}
{{- end }}

{{- define "idempotency.recordsMounts" -}}
{{- include "idempotency.databaseMounts" . }}
- { name: records, mountPath: /etc/idempotency, readOnly: true }
- { name: tmp, mountPath: /tmp }
{{- end }}

{{- define "idempotency.databaseVolumes" -}}
{{- range $volume, $secret := include "idempotency.databaseSecrets" . | fromJson }}
{{- if and $secret (eq $volume "password") }}
{{- /* The Secret of an operator such as CloudNativePG has further keys. */}}
{{- $key := quote $.Values.postgres.passwordSecret.key }}
- { name: password, secret: { secretName: {{ quote $secret }}, items: [ { key: {{ $key }}, path: {{ $key }} } ] } }
{{- else if $secret }}
- { name: {{ $volume }}, secret: { secretName: {{ quote $secret }} } }
{{- end }}
{{- end }}
{{- end }}

{{/* The pod needs idempotency.recordsAnnotations. */}}
{{- define "idempotency.recordsVolumes" -}}
{{- include "idempotency.databaseVolumes" . }}
- name: records
  downwardAPI:
    items:
    - path: records.json
      fieldRef: { fieldPath: "metadata.annotations['envoy-idempotency/records']" }
{{- /* `list` sorts a long list there. It is on the node's disk, so the files don't count as the container's memory. */}}
- { name: tmp, emptyDir: { sizeLimit: 2Gi } }
{{- end }}

{{/* Takes the root and the container's name. The configuration is one of these, so each change of it replaces the pods. */}}
{{- define "idempotency.recordsAnnotations" -}}
{{- $root := first . }}
{{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "9001" "prometheus.io/path" "/metrics" }}
{{- $_ := set $annotations "envoy-idempotency/records" (include "idempotency.recordsConfiguration" $root) }}
{{- $_ := set $annotations "kubectl.kubernetes.io/default-container" (last .) }}
{{- /* Without this, the emptyDir would keep the Cluster Autoscaler from removing the pod's node. */}}
{{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
{{- if include "idempotency.storeHasSidecar" $root }}
  {{- /* By default a sidecar ends after 5 seconds, before the store has drained. */}}
  {{- $_ := set $annotations "proxy.istio.io/config" (toJson (dict "terminationDrainDuration" "30s" "holdApplicationUntilProxyStarts" true)) }}
{{- end }}
{{- mergeOverwrite $annotations $root.Values.store.podAnnotations | toYaml }}
{{- end }}
