{{/* The filter's configuration, as JSON. */}}
{{- define "idempotency.filter" -}}
{{- /* A mesh stops a proxy during every rollout, and may cut off a request that then takes effect. */}}
{{- $defaults := dict "on_abandoned" "retain" }}
{{- with .Values.scope }}
  {{- $_ := set $defaults "scope" . }}
{{- end }}
{{- if .Values.detachedDirect }}
  {{- $_ := merge $defaults (dict "execution" "detached_direct" "execute_timeout" "30s") }}
{{- end }}
{{- $config := dict "body_from" "reader" "defaults" $defaults }}
{{- if .Values.detached }}
  {{- $_ := merge $defaults (dict "execution" "detached" "execute_timeout" "30s" "in_flight" "wait" "wait_timeout" "30s") }}
  {{- $listeners := list }}
  {{- range include "idempotency.executions" . | fromJsonArray }}
    {{- $conditions := include "idempotency.executeIf" (list $ .) | fromYamlArray }}
    {{- $listeners = append $listeners (dict "execute_cluster" .cluster "execute_if" $conditions) }}
  {{- end }}
  {{- $_ := merge $config (first $listeners) }}
  {{- with rest $listeners }}
    {{- $_ := set $config "execute_else" . }}
  {{- end }}
{{- end }}
{{- $service := dict }}
{{- if .Values.store.tokenSecret.name }}
  {{- $_ := set $service "token_env" "IDEMPOTENCY_STORE_TOKEN" }}
{{- end }}
{{- $redis := dict "cluster" (include "idempotency.storeCluster" .) "service" $service "format" "compact" }}
{{- $config = mergeOverwrite (set $config "store" (dict "redis" $redis)) (deepCopy .Values.filter) }}
{{- $rules := $config.rules | default list }}
{{- range .Values.paths }}
  {{- $name := regexReplaceAll "[^A-Za-z0-9_.]+" . "-" | trimAll "-" | trunc 64 | default "all" }}
  {{- $rules = append $rules (dict "name" $name "match" (dict "path" (dict "prefix" .))) }}
{{- end }}
{{- if .Values.hosts }}
  {{- range $rules }}
    {{- $_ := set . "match" (merge (.match | default dict) (dict "hosts" $.Values.hosts)) }}
  {{- end }}
{{- end }}
{{- $_ := set $config "rules" $rules }}
{{- if and .Values.postgres.url (not (hasKey $config.store.redis "timeout")) }}
  {{- $_ := set $config.store.redis "timeout" (include "idempotency.sqlTimeout" $config) }}
{{- end }}
{{- toJson $config }}
{{- end }}

{{/* Takes the filter's configuration. The store's timeout that `protect` would choose for PostgreSQL, but at least a second. */}}
{{- define "idempotency.sqlTimeout" -}}
{{- $seconds := ternary 1 4 (eq (toString (coalesce .on_store_error .onStoreError)) "allow") }}
{{- $defaults := .defaults | default dict }}
{{- range .rules }}
  {{- with coalesce .lock_ttl .lockTtl $defaults.lock_ttl $defaults.lockTtl }}
    {{- $seconds = min $seconds (div (include "idempotency.secondsOrZero" .) 4) }}
  {{- end }}
  {{- if eq (toString (coalesce .in_flight .inFlight $defaults.in_flight $defaults.inFlight)) "wait" }}
    {{- with coalesce .wait_timeout .waitTimeout $defaults.wait_timeout $defaults.waitTimeout }}
      {{- $seconds = min $seconds (include "idempotency.secondsOrZero" .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- max $seconds 1 }}s
{{- end }}

{{/* The configuration for the record commands in the store's pods, as JSON: the filter's, with the way to the records. */}}
{{- define "idempotency.recordsConfiguration" -}}
{{- $redis := .Values.redis }}
{{- $postgres := .Values.postgres }}
{{- $options := dict }}
{{- if $postgres.url }}
  {{- $password := $postgres.passwordSecret }}
  {{- $options = dict "store" (include "idempotency.postgresUrl" .) "store_password_file" (and $password.name (print "/etc/postgres/password/" $password.key)) }}
{{- /* A file takes neither several addresses nor a database. The commands then have only the pod's variables. */}}
{{- else if regexMatch "^rediss?://[^,/]+/?0?$" $redis.url }}
  {{- $options = dict
    "redis" $redis.url
    "cluster" $redis.cluster
    "redis_user" $redis.user
    "redis_ca" (and $redis.caSecret "/etc/redis/ca/ca.crt")
    "redis_client_cert" (and $redis.clientSecret "/etc/redis/client/tls.crt")
    "redis_client_key" (and $redis.clientSecret "/etc/redis/client/tls.key") }}
{{- end }}
{{- range $name, $value := $options }}
  {{- if not $value }}
    {{- $_ := unset $options $name }}
  {{- end }}
{{- end }}
{{- set (include "idempotency.filter" . | fromJson) "run" $options | toJson }}
{{- end }}

{{/* The filter's place on Envoy Gateway. The entries apply in their order, each only if the listener has both filters. */}}
{{- define "idempotency.filterOrder" -}}
{{- if .Values.detached }}
# A detached request skips the filters behind the filter.
- { name: envoy.filters.http.wasm, after: envoy.filters.http.dynamic_modules }
{{- end }}
# In front of RBAC, a replay would outlive a revoked grant.
- { name: envoy.filters.http.wasm, after: envoy.filters.http.rbac }
{{- if .Values.detached }}
{{- range list "local_ratelimit" "ratelimit" "bandwidth_limit" }}
- { name: envoy.filters.http.wasm, after: envoy.filters.http.{{ . }} }
{{- end }}
{{- end }}
# Keeps the injector behind the filter, where its credential can't give all callers one scope.
- { name: envoy.filters.http.credential_injector, after: envoy.filters.http.compressor }
# In front of the compressor, a replay would keep one client's encoding.
- { name: envoy.filters.http.wasm, after: envoy.filters.http.compressor }
{{- if include "idempotency.grpc" . }}
# The filter protects a browser's call once it is translated to gRPC.
- { name: envoy.filters.http.grpc_web, before: envoy.filters.http.wasm }
{{- end }}
{{- if include "idempotency.lua" . }}
# Gives the replay of a gRPC call its body.
- { name: envoy.filters.http.lua, after: envoy.filters.http.wasm }
{{- end }}
{{- end }}

{{/* The environment variables with the keys of `filter.protect`, as JSON. */}}
{{- define "idempotency.protectVariables" -}}
{{- $names := list }}
{{- with .Values.filter.protect }}
  {{- $names = list .hash_key_env .hashKeyEnv }}
  {{- range .keys }}
    {{- $names = append $names .env }}
  {{- end }}
{{- end }}
{{- $names | compact | uniq | toJson }}
{{- end }}

{{/* All environment variables that the filter takes from its proxy, as JSON. */}}
{{- define "idempotency.variables" -}}
{{- $names := include "idempotency.protectVariables" . | fromJsonArray }}
{{- if .Values.store.tokenSecret.name }}
  {{- $names = prepend $names "IDEMPOTENCY_STORE_TOKEN" }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/* Takes the root and a proxy's container. The first of those variables that it lacks; `envFrom` may have any. */}}
{{- define "idempotency.missingVariable" -}}
{{- $container := last . }}
{{- $missing := include "idempotency.variables" (first .) | fromJsonArray }}
{{- range $container.env }}
  {{- $missing = without $missing .name }}
{{- end }}
{{- if and $missing (not $container.envFrom) }}{{ first $missing }}{{ end }}
{{- end }}

{{/* How the rules with `grpc: protect` are executed, such as "inline detached_direct". Empty if there are none. */}}
{{- define "idempotency.grpc" -}}
{{- $executions := list }}
{{- range include "idempotency.rules" . | fromJsonArray }}
  {{- if and (eq (toString .grpc) "protect") (ne .mode "off") }}
    {{- $executions = append $executions .execution }}
  {{- end }}
{{- end }}
{{- $executions | uniq | join " " }}
{{- end }}

{{/* The code of the Lua filter that gRPC replays need, in quotes. Empty if the chart adds none. */}}
{{- define "idempotency.lua" -}}
{{- if and (include "idempotency.grpc" .) (or (ne .Values.target "envoy-gateway") .Values.envoyGateway.lua) }}
  {{- .Files.Get "files/grpc.lua" | trim | quote }}
{{- end }}
{{- end }}
