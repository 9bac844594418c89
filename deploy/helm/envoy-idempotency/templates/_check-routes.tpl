{{/*
Finds the routes of a gateway or a waypoint on which a covered request can run twice. A first install refuses them, and an
upgrade names them in its notes. The templates share a `scan`, a dict of:
  root      the root
  rules     the enforced rules, each a dict of hosts, methods, path and isPrefix
  routes    the entries of routes that may take a covered path on any host, each a dict of resource, hosts, backends and
            isCovered, and for the Gateway API of section, listeners and redirects
  findings  a sentence for each fault
  unread    what an upgrade may not look up
*/}}

{{/* The findings and what is unread, as JSON. */}}
{{- define "idempotency.scanRoutes" -}}
{{- $rules := include "idempotency.enforcedRules" . | fromJsonArray }}
{{- $scan := dict "root" . "rules" $rules "routes" list "findings" list "unread" list }}
{{- if and $rules (ne .Values.target "istio-sidecar") }}
  {{- include (ternary "idempotency.scanEnvoyGateway" "idempotency.scanIstio" (eq .Values.target "envoy-gateway")) $scan }}
{{- end }}
{{- dict "findings" (uniq $scan.findings) "unread" $scan.unread | toJson }}
{{- end }}

{{/* The `rules` of a scan, as JSON. */}}
{{- define "idempotency.enforcedRules" -}}
{{- $config := include "idempotency.filter" . | fromJson }}
{{- $rules := list }}
{{- range $config.rules }}
  {{- $rule := merge (deepCopy .) $config.defaults }}
  {{- if not (has (toString $rule.mode) (list "off" "shadow")) }}
    {{- $match := $rule.match | default dict }}
    {{- $own := include "idempotency.pathMatch" ($match.path | default dict) | fromJson }}
    {{- $rules = append $rules (merge $own (dict "hosts" $match.hosts "methods" ($match.methods | default (list "POST" "PATCH")))) }}
  {{- end }}
{{- end }}
{{- toJson $rules }}
{{- end }}

{{/* Takes a dict with exact, prefix or regex. Its path and isPrefix, as JSON. A regex counts as the prefix with which it begins. */}}
{{- define "idempotency.pathMatch" -}}
{{- $path := .exact | default .prefix | default "" }}
{{- if and .regex (not (contains "|" .regex)) }}
  {{- $beginning := trimPrefix "^" .regex | regexFind "^[A-Za-z0-9/_-]*[?*{]?" }}
  {{- $path = regexReplaceAll ".?[?*{]$" $beginning "" }}
{{- end }}
{{- dict "path" (lower $path) "isPrefix" (not .exact) | toJson }}
{{- end }}

{{/* Takes the scan, a route's hosts, and its matches, each a dict of path, isPrefix and method. Not empty if it may take a covered request. */}}
{{- define "idempotency.mayTake" -}}
{{- range $rule := (first .).rules }}
  {{- range last $ }}
    {{- $sharesPath := or
      (and .isPrefix (hasPrefix .path $rule.path))
      (and $rule.isPrefix (hasPrefix (trimSuffix "/" $rule.path) .path))
      (eq (trimSuffix "/" .path) (trimSuffix "/" $rule.path)) }}
    {{- if and $sharesPath (or (not .method) (has .method $rule.methods)) }}
      {{- if include "idempotency.sharedHosts" (list $rule.hosts (index $ 1)) | fromJsonArray }}true{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a prefix, and what must follow it, unless the path ends there. Not empty if the paths of all rules have it. */}}
{{- define "idempotency.takesAllPaths" -}}
{{- $separator := last . }}
{{- $prefix := print (index . 1 | lower | trimSuffix $separator) $separator }}
{{- $takesAll := true }}
{{- range (first .).rules }}
  {{- $takesAll = and $takesAll (hasPrefix $prefix (print (.path | default "/") $separator)) }}
{{- end }}
{{- if $takesAll }}true{{ end }}
{{- end }}

{{/* Takes two lists of hosts, of which an empty one stands for all. The hosts and wildcards that are within both, as JSON. */}}
{{- define "idempotency.sharedHosts" -}}
{{- $shared := list }}
{{- range first . | default (list "*") }}
  {{- $one := splitList ":" . | first | lower }}
  {{- range last $ | default (list "*") }}
    {{- $other := splitList ":" . | first | lower }}
    {{- if or (eq $one $other) (and (hasPrefix "*" $one) (hasSuffix (trimPrefix "*" $one) $other)) }}
      {{- $shared = append $shared $other }}
    {{- else if and (hasPrefix "*" $other) (hasSuffix (trimPrefix "*" $other) $one) }}
      {{- $shared = append $shared $one }}
    {{- end }}
  {{- end }}
{{- end }}
{{- uniq $shared | toJson }}
{{- end }}

{{/* Takes the scan, a code of `validate`, a resource, and what is wrong with it. Adds a finding, unless `allowWarnings` has it. */}}
{{- define "idempotency.addFinding" -}}
{{- $scan := first . }}
{{- $code := index . 1 }}
{{- $resource := index . 2 }}
{{- $id := printf "%s/%s" $resource.metadata.namespace $resource.metadata.name }}
{{- $entry := printf "%s@%s/%s" $code $resource.kind $id }}
{{- $allowed := $scan.root.Values.allowWarnings | default list }}
{{- if not (or (has $code $allowed) (has $entry $allowed) (has (printf "%s@%s/%s" $code $resource.kind $resource.metadata.name) $allowed)) }}
  {{- $_ := set $scan "findings" (append $scan.findings (printf "The %s %s %s. [%s]" $resource.kind $id (last .) $entry)) }}
{{- end }}
{{- end }}

{{/* Takes the scan, a resource, and the place of its mirror. */}}
{{- define "idempotency.addMirror" -}}
{{- $fault := printf "has a mirror in %s, which also executes each request: remove it, unless its target has no side effects" (last .) }}
{{- include "idempotency.addFinding" (list (first .) "mirroring" (index . 1) $fault) }}
{{- end }}

{{/* Takes conditions for a retry. Those that can resend a request that has reached the service. */}}
{{- define "idempotency.unsafeRetries" -}}
{{ without . "connect-failure" "refused-stream" "reset-before-request" | join "," }}
{{- end }}

{{/* Takes a rule of an HTTPRoute or a GRPCRoute. Its matches for `mayTake`, as JSON. */}}
{{- define "idempotency.httpMatches" -}}
{{- $matches := list }}
{{- range .matches | default (list dict) }}
  {{- $type := dig "path" "type" "PathPrefix" . }}
  {{- $value := dig "path" "value" "/" . }}
  {{- $paths := list (dict "regex" $value) }}
  {{- if eq $type "Exact" }}
    {{- $paths = list (dict "exact" $value) }}
  {{- else if eq $type "PathPrefix" }}
    {{- /* It matches whole segments. */}}
    {{- $paths = list (dict "exact" $value) (dict "prefix" (print (trimSuffix "/" $value) "/")) }}
  {{- end }}
  {{- $method := ternary .method "" (kindIs "string" .method) }}
  {{- range $paths }}
    {{- $matches = append $matches (set (include "idempotency.pathMatch" . | fromJson) "method" $method) }}
  {{- end }}
{{- end }}
{{- toJson $matches }}
{{- end }}

{{/* Takes a route and a Gateway. The names of the listeners that it asks for, and the hosts that it has on them, as JSON. */}}
{{- define "idempotency.attachment" -}}
{{- $route := first . }}
{{- $gateway := last . }}
{{- $listeners := list }}
{{- $hosts := list }}
{{- range $parent := $route.spec.parentRefs }}
  {{- $namespace := .namespace | default $route.metadata.namespace }}
  {{- if and (eq (.kind | default "Gateway") "Gateway") (eq .name $gateway.metadata.name) (eq $namespace $gateway.metadata.namespace) }}
    {{- range $gateway.spec.listeners }}
      {{- $shared := include "idempotency.sharedHosts" (list $route.spec.hostnames (list (.hostname | default "*"))) | fromJsonArray }}
      {{- if and $shared (eq ($parent.sectionName | default .name) .name) (eq (int ($parent.port | default .port)) (int .port)) }}
        {{- $listeners = append $listeners .name }}
        {{- $hosts = concat $hosts $shared }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- dict "listeners" $listeners "hosts" (uniq $hosts) | toJson }}
{{- end }}

{{/* Takes the scan, an HTTPRoute or a GRPCRoute, its attachment, and whether it has the filter. */}}
{{- define "idempotency.scanHttpRoute" -}}
{{- $scan := first . }}
{{- $route := index . 1 }}
{{- $attachment := index . 2 }}
{{- $hasFilter := last . }}
{{- $longestCover := 0 }}
{{- range $route.spec.rules }}
  {{- range .matches }}
    {{- $prefix := dig "path" "value" "/" . }}
    {{- $isPlain := and (not (omit . "path")) (eq (dig "path" "type" "PathPrefix" .) "PathPrefix") }}
    {{- if and $isPlain (include "idempotency.takesAllPaths" (list $scan $prefix "/")) }}
      {{- $longestCover = max $longestCover (len $prefix) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range $number, $rule := $route.spec.rules }}
  {{- $matches := include "idempotency.httpMatches" . | fromJsonArray }}
  {{- $isCovered := and $hasFilter (include "idempotency.mayTake" (list $scan $attachment.hosts $matches)) }}
  {{- $filters := list }}
  {{- range .filters }}
    {{- $filters = append $filters .type }}
  {{- end }}

  {{- if $isCovered }}
    {{- if and (hasKey . "retry") (ne (toString (dig "retry" "attempts" 1 .)) "0") }}
      {{- $fault := printf "has spec.rules[%d].retry, which resends requests that may have run: remove it, since it can't be limited to connect-failure and refused-stream" $number }}
      {{- include "idempotency.addFinding" (list $scan "route-retries" $route $fault) }}
    {{- end }}
    {{- /* `validate` accepts a mirror if a longer prefix takes all paths of the rules. */}}
    {{- $isShadowed := true }}
    {{- range .matches | default (list dict) }}
      {{- $isShadowed = and $isShadowed (eq (dig "path" "type" "PathPrefix" .) "PathPrefix") (lt (len (dig "path" "value" "/" .)) $longestCover) }}
    {{- end }}
    {{- if and (has "RequestMirror" $filters) (not $isShadowed) }}
      {{- include "idempotency.addMirror" (list $scan $route (printf "spec.rules[%d]" $number)) }}
    {{- end }}
  {{- end }}

  {{- if include "idempotency.mayTake" (list $scan list $matches) }}
    {{- $backends := list }}
    {{- range .backendRefs }}
      {{- $backends = append $backends (include "idempotency.fullHost" (list $scan.root .name (.namespace | default $route.metadata.namespace))) }}
    {{- end }}
    {{- $part := dict "resource" $route "section" .name "backends" $backends "isCovered" $isCovered "redirects" (has "RequestRedirect" $filters) }}
    {{- $_ := set $scan "routes" (append $scan.routes (merge $part $attachment)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan and one of its routes. The first of its backends that covered requests reach too. */}}
{{- define "idempotency.sharedBackend" -}}
{{- $shared := list }}
{{- range (first .).routes }}
  {{- if .isCovered }}
    {{- range .backends }}
      {{- if has . (last $).backends }}
        {{- $shared = append $shared . }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- first $shared | default "" }}
{{- end }}

{{/* Takes the scan, a Gateway of the Gateway API, and the names of the listeners of `routeTable`. */}}
{{- define "idempotency.scanListeners" -}}
{{- $scan := first . }}
{{- $forwarding := list }}
{{- range $scan.routes }}
  {{- if and .isCovered (not .redirects) }}
    {{- $forwarding = concat $forwarding .listeners }}
  {{- end }}
{{- end }}
{{- $isTaken := false }}
{{- range last . }}
  {{- $isTaken = or $isTaken (has . $forwarding) }}
{{- end }}
{{- if and (last .) $forwarding (not $isTaken) }}
  {{- $fault := printf "forwards no covered request by the route table %s, so nothing is detached: set `routeTable` to that of the listener %s" $scan.root.Values.routeTable (uniq $forwarding | join " or ") }}
  {{- include "idempotency.addFinding" (list $scan "rule-unrouted" (index . 1) $fault) }}
{{- end }}
{{- end }}
