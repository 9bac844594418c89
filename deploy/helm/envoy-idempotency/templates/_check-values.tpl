{{/* Refuses values that would protect less than they seem to. The schema checks their form. */}}
{{- define "idempotency.checkValues" -}}
{{- $values := .Values }}
{{- $target := required "set `target` to istio-gateway, istio-sidecar, istio-waypoint or envoy-gateway" $values.target }}
{{- $_ := required "set `registry` to where you pushed the images of the release, such as registry.example/team" $values.registry }}
{{- include "idempotency.checkRecords" . }}
{{- if and $values.module.tag $values.module.digest }}
  {{- fail "remove `module.tag`, or empty `module.digest`: the digest alone decides which module runs" }}
{{- end }}
{{- include "idempotency.checkModule" . }}

{{- $needed := get (dict
  "istio-gateway" (ternary (list "gateway" "hosts") (list "selector" "serviceAccounts" "hosts") (not (empty $values.gateway)))
  "istio-sidecar" (list "selector" "serviceAccounts")
  "istio-waypoint" (list "gateway" "services")
  "envoy-gateway" (list "gateway")) $target }}
{{- $meanings := dict
  "gateway" "the name of the Gateway"
  "hosts" "the hosts to protect, or to [\"*\"] for all hosts of the gateway"
  "selector" "the labels of the proxies' pods"
  "serviceAccounts" "the service accounts of the proxies' pods, which alone may call the store"
  "services" "the names of the Services to protect" }}
{{- range $needed }}
  {{- if not (get $values .) }}
    {{- fail (printf "for %s, set `%s` to %s" $target . (get $meanings .)) }}
  {{- end }}
{{- end }}
{{- range list "selector" "gateway" "services" "routes" }}
  {{- if and (get $values .) (not (has . $needed)) (not (and (eq . "routes") (eq $target "envoy-gateway"))) }}
    {{- fail (printf "remove `%s`: it has no effect here, where %s uses %s" . $target (join " and " $needed)) }}
  {{- end }}
{{- end }}
{{- if and $values.selector (include "idempotency.matches" (list $values.selector (include "idempotency.storePodLabels" . | fromYaml))) }}
  {{- fail "`selector` also matches the store's own pods: set it to labels that only your proxies have" }}
{{- end }}
{{- if include "idempotency.matches" (list (include "idempotency.proxySelector" . | fromYaml) (include "idempotency.verifyPodLabels" . | fromYaml)) }}
  {{- fail "the pod of `helm test` would count as one of the proxies: remove their labels from `verify.podLabels`, or narrow `selector`" }}
{{- end }}
{{- range list "--dry-run" "--help" "-h" }}
  {{- if has . $values.verify.args }}
    {{- fail (printf "remove %s from `verify.args`: `helm test` would pass without a request" .) }}
  {{- end }}
{{- end }}

{{- if eq $target "envoy-gateway" }}
  {{- $_ := required "set `store.tokenSecret.name`: without a mesh, only a token is sure to keep others away from the store" $values.store.tokenSecret.name }}
  {{- if and $values.filter.protect $values.envoyGateway.createEnvoyProxy }}
    {{- $_ := required "set `envoyGateway.protectSecret` to the Secret with the keys of `filter.protect`" $values.envoyGateway.protectSecret }}
  {{- end }}
  {{- $namespace := include "idempotency.gatewayNamespace" . }}
  {{- if and (include "idempotency.isWholeGateway" .) (ne $namespace .Release.Namespace) }}
    {{- fail (printf "install the chart in the namespace %s to protect all routes of the Gateway, or set `routes` to those of this namespace" $namespace) }}
  {{- end }}
  {{- if $values.serviceAccounts }}
    {{- fail "remove `serviceAccounts`: only Istio can check them" }}
  {{- end }}
{{- end }}

{{- if and $values.detachedDirect (ne $target "istio-gateway") }}
  {{- $reasons := dict
    "istio-sidecar" "a sidecar's inbound cluster has no host without the client's connection"
    "istio-waypoint" "a waypoint has `detached`"
    "envoy-gateway" "no policy except a patch removes x-envoy-internal from the filter's requests" }}
  {{- fail (printf "remove `detachedDirect`, which only istio-gateway supports: %s" (get $reasons $target)) }}
{{- end }}
{{- include "idempotency.checkDetached" . }}
{{- include "idempotency.checkFilter" . }}
{{- include "idempotency.checkGrpc" . }}
{{- include "idempotency.checkSettle" . }}
{{- end }}

{{- define "idempotency.checkDetached" -}}
{{- $values := .Values }}
{{- $needsTable := and $values.detached (hasSuffix "-gateway" $values.target) }}
{{- if kindIs "invalid" $values.detached }}
  {{- fail "set `detached`. With true, a request runs to its end although its client has left, and the retry gets the response. With false, that request is cut off, and its retries get 424. Choose true for a new release. For one that has not had the value, false changes nothing, whereas true can cut off slow requests, and skips the plugins behind the filter" }}
{{- else if and $values.detached $values.detachedDirect }}
  {{- fail "remove `detachedDirect`: `detached` replaces it" }}
{{- else if and $needsTable (not (include "idempotency.routeTables" . | fromJsonArray)) }}
  {{- $example := ternary "http.8080" (printf "%s/%s/http" (include "idempotency.gatewayNamespace" .) $values.gateway) (eq $values.target "istio-gateway") }}
  {{- fail (printf "set `routeTable` to the route tables of the ports that your clients call, such as %s" $example) }}
{{- else if and $values.routeTable (not (hasSuffix "-gateway" $values.target)) }}
  {{- fail "remove `routeTable`, which only a gateway has" }}
{{- end }}
{{- if and $values.detachedLog (not $values.detached) }}
  {{- fail "remove `detachedLog`, or set it to false: it has no effect without `detached`" }}
{{- end }}
{{- if and $values.istio.tracing (not (include "idempotency.isTraced" .)) }}
  {{- fail "remove `istio.tracing`, or set it to false: it has an effect only on istio-gateway with `detached`" }}
{{- end }}
{{- end }}

{{/* The URLs are not checked in the schema, whose message would show a password. */}}
{{- define "idempotency.checkRecords" -}}
{{- $redis := .Values.redis }}
{{- $postgres := .Values.postgres }}
{{- if $postgres.url }}
  {{- range $name, $value := set (deepCopy $redis) "passwordSecret" $redis.passwordSecret.name }}
    {{- if $value }}
      {{- fail (printf "remove `redis.%s`: with `postgres.url`, the records are in PostgreSQL. If Redis has records already, their retries then run again" $name) }}
    {{- end }}
  {{- end }}
  {{- if regexMatch "://[^@]*:[^@]*@|[?&]password=" $postgres.url }}
    {{- fail "remove the password from `postgres.url`, and set `postgres.passwordSecret.name`" }}
  {{- end }}
  {{- if not (regexMatch "^postgres(ql)?://[^/?]" $postgres.url) }}
    {{- fail "begin `postgres.url` with postgres:// and a host" }}
  {{- end }}
  {{- if regexMatch "[?&]ssl(rootcert|cert|key)=" ($postgres.url | replace "sslrootcert=system" "") }}
    {{- fail "remove the files from `postgres.url`, and set `postgres.caSecret` or `postgres.clientSecret`" }}
  {{- end }}
{{- else }}
  {{- if or $postgres.passwordSecret.name $postgres.caSecret $postgres.clientSecret $postgres.sizeLimit }}
    {{- fail "set `postgres.url`, or remove the other values of `postgres`" }}
  {{- end }}
  {{- $_ := required "set `redis.url`, such as rediss://redis.example.com:6379, or `postgres.url`" $redis.url }}
  {{- if regexMatch "://[^/]*:[^/]*@|[?]" $redis.url }}
    {{- fail "remove the password and the query from `redis.url`, and set `redis.passwordSecret.name`" }}
  {{- end }}
  {{- if not (regexMatch "^rediss?://[^/]" $redis.url) }}
    {{- fail "begin `redis.url` with redis:// or rediss://, or set `postgres.url` in its place" }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "idempotency.checkModule" -}}
{{- $module := .Values.module }}
{{- if hasPrefix "file://" ($module.url | default "") }}
  {{- if not (has .Values.target (list "istio-gateway" "istio-sidecar" "istio-waypoint")) }}
    {{- fail "remove `module.url`, or begin it with https://: Envoy Gateway can't load a file" }}
  {{- end }}
  {{- if not (regexMatch "^file:///[^ ]*[^/ ]$" $module.url) }}
    {{- fail "write `module.url` as file:///PATH, with the path of the module in the container istio-proxy" }}
  {{- end }}
  {{- if or $module.sha256 $module.tag }}
    {{- fail "remove `module.sha256` and `module.tag`: the file in the proxies' pods alone decides which module runs" }}
  {{- end }}
{{- else if $module.url }}
  {{- if not (regexMatch "^https://[^/@ ]+/[^ ]+$" $module.url) }}
    {{- fail "begin `module.url` with https:// and a host, without a password, and end it with the path of the file" }}
  {{- end }}
  {{- $_ := required "set `module.sha256` to what `sha256sum idempotency.wasm` prints" $module.sha256 }}
  {{- if $module.tag }}
    {{- fail "remove `module.tag`: `module.url` alone decides which module runs" }}
  {{- end }}
{{- else if $module.sha256 }}
  {{- fail "set `module.url`, or remove `module.sha256`: an image has `module.digest`" }}
{{- end }}
{{- if and $module.caSecret (ne .Values.target "envoy-gateway") }}
  {{- fail "remove `module.caSecret`: a WasmPlugin has no such field, and Istio trusts the authorities of the container istio-proxy" }}
{{- end }}
{{- end }}

{{- define "idempotency.checkGrpc" -}}
{{- $values := .Values }}
{{- $executions := include "idempotency.grpc" . }}
{{- if and $values.grpcRoutes (ne $values.target "envoy-gateway") }}
  {{- fail "remove `grpcRoutes`, which only envoy-gateway uses" }}
{{- end }}
{{- if and $values.grpcRoutes (not (contains `"grpc":"protect"` (include "idempotency.rules" .))) }}
  {{- fail "set `filter.defaults.grpc` to protect: without it, the covered calls of `grpcRoutes` are refused" }}
{{- end }}
{{- if and $executions (has $values.target (list "istio-gateway" "istio-waypoint")) (not $values.istio.hasSafeRetries) (include "idempotency.hasUnguardedRule" .) }}
  {{- fail "by default Istio sends a gRPC call again after UNAVAILABLE or CANCELLED, though it may have run: give its routes `retries: { attempts: 2, retryOn: \"connect-failure,refused-stream\" }`, and set `istio.hasSafeRetries` to true" }}
{{- end }}
{{- if and (eq $values.target "envoy-gateway") (contains "detached" $executions) (not $values.envoyGateway.lua) }}
  {{- fail "set `envoyGateway.lua`, or give the gRPC rules `execution: inline`: without Lua, a detached call can't get its response. If no other rule is detached, set `detached` to false and remove `routeTable` instead" }}
{{- end }}
{{- range $values.istio.grpcServices }}
  {{- if not (has . $values.detachedDirect) }}
    {{- fail (printf "remove %s from `istio.grpcServices`, or add it to `detachedDirect`" .) }}
  {{- end }}
{{- end }}
{{- if and (contains "detached_direct" $executions) (not $values.istio.grpcServices) }}
  {{- fail "set `istio.grpcServices` to those of `detachedDirect` that speak gRPC, or give the gRPC rules `execution: inline`: the others are called over HTTP/1.1" }}
{{- end }}
{{- end }}

{{- define "idempotency.checkFilter" -}}
{{- $filter := .Values.filter }}
{{- range list "role" "body_from" "execute_cluster" "execute_if" "execute_else" }}
  {{- if hasKey $filter . }}
    {{- fail (printf "remove `filter.%s`: the chart decides it" .) }}
  {{- end }}
{{- end }}
{{- if omit ($filter.store | default dict) "redis" }}
  {{- fail "`filter.store` may only have `redis`: with another store, a retry that reaches another pod runs again" }}
{{- end }}
{{- range $setting, $value := dict "sentinel" "sentinel" "min_replicas" "minReplicas" }}
  {{- if hasKey (dig "store" "redis" dict $filter) $setting }}
    {{- fail (printf "remove `filter.store.redis.%s`, and set `redis.%s` in its place: the filter reaches its records through the store" $setting $value) }}
  {{- end }}
{{- end }}
{{- range list "cluster" "service" "gateway" "url" "urls" "password_env" }}
  {{- if hasKey (dig "store" "redis" dict $filter) . }}
    {{- fail (printf "remove `filter.store.redis.%s`: the filter reaches its records through the store, so set `redis` or `postgres`" .) }}
  {{- end }}
{{- end }}
{{- range .Values.paths }}
  {{- if regexMatch "[{]|/:" . }}
    {{- fail (printf "`paths` are compared as text, so %s would protect nothing: write a rule with `match.path.regex` in `filter.rules`. If you end the path before the parameter instead, every POST and PATCH below it needs a key" .) }}
  {{- end }}
{{- end }}
{{- $rules := include "idempotency.rules" . | fromJsonArray }}
{{- if not $rules }}
  {{- fail "set `paths` to the paths to protect, such as [/payments], or write `filter.rules`" }}
{{- end }}
{{- range $rule := $rules }}
  {{- if not $rule.scope }}
    {{- fail "set `scope` to what identifies a caller, such as [{header: x-account-id}]" }}
  {{- end }}
  {{- if and (dig "match" "hosts" nil $rule) (has $.Values.target (list "istio-sidecar" "istio-waypoint")) }}
    {{- fail "remove `hosts`: inside the mesh a request reaches the service with any Host header, and would run unprotected" }}
  {{- end }}
  {{- range dig "match" "hosts" list $rule }}
    {{- if regexMatch ":[0-9]+$" . }}
      {{- fail (printf "remove the port from the host %s: a request with another port or none takes the same route, and would run unprotected" .) }}
    {{- end }}
  {{- end }}
  {{- if not (get (dict "inline" true "detached" $.Values.detached "detached_direct" $.Values.detachedDirect) (toString .execution)) }}
    {{- fail (printf "remove `execution: %v` from `filter`: the chart can detach requests only with `detached` or `detachedDirect`" .execution) }}
  {{- end }}
  {{- $body := include "idempotency.bytes" .max_request_body_bytes | int64 }}
  {{- if ge $body (int64 $.Values.bufferBytes) }}
    {{- fail (printf "set `bufferBytes` above %d, the max_request_body_bytes of the rule %v" $body $rule.name) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The bytes of a size of the filter or of Kubernetes, such as 1048576, "256 KB" or "2Mi". An "unlimited" body needs no buffer. */}}
{{- define "idempotency.bytes" -}}
{{- $text := toJson . | trimAll `"` | replace "unlimited" "0" | lower }}
{{- if not (regexMatch `^[0-9]+(\.[0-9]+)?( ?([kmgt]i?b?|b))?$` $text) }}
  {{- fail (printf "can't read the size %s: write a number of bytes, or one with a unit, such as 2Mi" (toJson .)) }}
{{- end }}
{{- $units := dict "" 1 "k" 1e3 "m" 1e6 "g" 1e9 "t" 1e12 "ki" 1024 "mi" 1048576 "gi" 1073741824 "ti" 1099511627776 }}
{{- mulf (regexFind "[0-9.]+" $text) (get $units (regexFind "[kmgt]i?" $text)) | int64 }}
{{- end }}

{{/* Takes a selector and labels. Not empty if the labels have all that the selector asks for. */}}
{{- define "idempotency.matches" -}}
{{- $labels := last . | default dict }}
{{- $matches := true }}
{{- range $name, $value := first . }}
  {{- $matches = and $matches (hasKey $labels $name) (eq (get $labels $name) $value) }}
{{- end }}
{{- if $matches }}true{{ end }}
{{- end }}
