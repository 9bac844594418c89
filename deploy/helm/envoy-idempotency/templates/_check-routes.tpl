{{/*
Finds the routes of a gateway or a waypoint on which a covered request can run twice. A first install refuses them, and an
upgrade names them in its notes. The templates share a `scan`, a dict of:
  root      the root
  rules     the enforced rules, each a dict of hosts, methods, path, isPrefix, isRegex and trustsRetries
  gap       why no route has the retry guard, if so
  routes    the entries of routes that may take a covered path on any host, each a dict of resource, hosts, backends and
            isCovered, and for the Gateway API of rule, place, gap, listeners and redirects
  rewrites  see _check-rewrites.tpl
  findings  a sentence for each fault
  inline    the route tables that covered requests take, and that `routeTable` lacks
  unread    what an upgrade may not look up
*/}}

{{/* The scan's findings, inline and unread, as JSON. */}}
{{- define "idempotency.scanRoutes" -}}
{{- $rules := include "idempotency.enforcedRules" . | fromJsonArray }}
{{- $scan := dict "root" . "rules" $rules "routes" list "rewrites" list "findings" list "inline" list "unread" list }}
{{- if and $rules (ne .Values.target "istio-sidecar") }}
  {{- $_ := set $scan "gap" (include "idempotency.guardGap" .) }}
  {{- include (ternary "idempotency.scanEnvoyGateway" "idempotency.scanIstio" (eq .Values.target "envoy-gateway")) $scan }}
  {{- include "idempotency.scanHttpRetries" $scan }}
  {{- include "idempotency.scanRewrites" $scan }}
{{- end }}
{{- dict "findings" (uniq $scan.findings) "inline" (uniq $scan.inline) "unread" $scan.unread | toJson }}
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
    {{- $_ := set $own "isRegex" (hasKey ($match.path | default dict) "regex") }}
    {{- $_ := set $own "trustsRetries" (dig "trust_route_retries" $config.defaults.trust_route_retries .) }}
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

{{/* Takes conditions for a retry, and why their route lacks the guard. Those that can resend a request that has reached the service. */}}
{{- define "idempotency.unsafeRetries" -}}
{{- if last . }}
  {{- without (first .) "connect-failure" "refused-stream" "reset-before-request" | join "," }}
{{- else if has "envoy-ratelimited" (first .) }}
  {{- /* The guard gives each response the header for which this one retries. */ -}}
  envoy-ratelimited
{{- end }}
{{- end }}

{{/* Takes why a route lacks the guard. What its unsafe retry does. */}}
{{- define "idempotency.resends" -}}
which resends requests that may have run{{ with . }} ({{ . }}){{ end }}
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
  {{- if and (kindIs "map" .method) .method.service (eq (.method.type | default "Exact") "Exact") }}
    {{- $paths = list (dict "prefix" (printf "/%s/" .method.service)) }}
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
      {{- $isAllowed := or (eq $route.metadata.namespace $namespace) (ne (dig "allowedRoutes" "namespaces" "from" "Same" .) "Same") }}
      {{- if and $shared $isAllowed (eq ($parent.sectionName | default .name) .name) (eq (int ($parent.port | default .port)) (int .port)) }}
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
  {{- $place := printf "spec.rules[%d]" $number }}
  {{- $filters := list }}
  {{- range .filters }}
    {{- $filters = append $filters .type }}
  {{- end }}
  {{- if eq $route.kind "HTTPRoute" }}
    {{- include "idempotency.collectHttpRewrites" (list $scan $route $rule) }}
  {{- end }}

  {{- if $isCovered }}
    {{- $changes := list .filters }}
    {{- range .backendRefs }}
      {{- $changes = append $changes .filters }}
    {{- end }}
    {{- include "idempotency.scanRetryHeaders" (list $scan $route $place $changes) }}
    {{- /* `validate` accepts a mirror if a longer prefix takes all paths of the rules. */}}
    {{- $isShadowed := true }}
    {{- range .matches | default (list dict) }}
      {{- $isShadowed = and $isShadowed (eq (dig "path" "type" "PathPrefix" .) "PathPrefix") (lt (len (dig "path" "value" "/" .)) $longestCover) }}
    {{- end }}
    {{- if and (has "RequestMirror" $filters) (not $isShadowed) }}
      {{- include "idempotency.addMirror" (list $scan $route $place) }}
    {{- end }}
  {{- end }}

  {{- if include "idempotency.mayTake" (list $scan list $matches) }}
    {{- $backends := list }}
    {{- $gap := include "idempotency.routeGap" (list $scan $attachment.hosts $matches) }}
    {{- range .backendRefs }}
      {{- $backends = append $backends (include "idempotency.fullHost" (list $scan.root .name (.namespace | default $route.metadata.namespace))) }}
      {{- if contains "HTTPRouteFilter" (toJson .filters) }}
        {{- $gap = $gap | default "the retry guard doesn't cover a backendRef with an HTTPRouteFilter" }}
      {{- end }}
    {{- end }}
    {{- $part := dict "resource" $route "rule" $rule "place" $place "gap" $gap "backends" $backends "isCovered" $isCovered "redirects" (has "RequestRedirect" $filters) }}
    {{- $_ := set $scan "routes" (append $scan.routes (merge $part $attachment)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan. It comes last, because a policy can take the guard from a route. */}}
{{- define "idempotency.scanHttpRetries" -}}
{{- range .routes }}
  {{- $rule := .rule | default dict }}
  {{- if and .isCovered (hasKey $rule "retry") (ne (toString (dig "retry" "attempts" 1 $rule)) "0") }}
    {{- if .gap }}
      {{- $fault := printf "has %s.retry, %s: remove it, since it can't be limited to connect-failure and refused-stream" .place (include "idempotency.resends" .gap) }}
      {{- include "idempotency.addFinding" (list $ "route-retries" .resource $fault) }}
    {{- else if regexMatch "[1-9]" (dig "timeouts" "backendRequest" "" $rule) }}
      {{- $fault := printf "has %s.timeouts.backendRequest beside `retry`, which gives up a try that may be running: use timeouts.request" .place }}
      {{- include "idempotency.addFinding" (list $ "route-retries" .resource $fault) }}
    {{- end }}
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

{{/*
Takes the scan, a Gateway of the Gateway API, its route tables, and whether the scan has all its routes. A table is a dict of its
possible names, and of its listeners.
*/}}
{{- define "idempotency.scanListeners" -}}
{{- $scan := first . }}
{{- $forwarding := list }}
{{- range $scan.routes }}
  {{- if and .isCovered (not .redirects) }}
    {{- $forwarding = concat $forwarding .listeners }}
  {{- end }}
{{- end }}

{{- $listed := include "idempotency.routeTables" $scan.root | fromJsonArray }}
{{- $taken := list }}
{{- $idle := list }}
{{- range index . 2 }}
  {{- $name := first .names }}
  {{- range .names }}
    {{- $name = ternary . $name (has . $listed) }}
  {{- end }}
  {{- $isTaken := false }}
  {{- range .listeners }}
    {{- $isTaken = or $isTaken (has . $forwarding) }}
  {{- end }}
  {{- if $isTaken }}
    {{- $taken = append $taken $name }}
  {{- else if has $name $listed }}
    {{- $idle = append $idle $name }}
  {{- end }}
{{- end }}

{{- include "idempotency.addInlineTables" (list $scan $taken) }}
{{- if and $taken (last .) }}
  {{- range $idle }}
    {{- include "idempotency.addIdleTable" (list $scan (index $ 1) . $taken) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, and the route tables that covered requests take. */}}
{{- define "idempotency.addInlineTables" -}}
{{- $scan := first . }}
{{- $listed := include "idempotency.routeTables" $scan.root | fromJsonArray }}
{{- range last . }}
  {{- if and $scan.root.Values.detached (not (has . $listed)) }}
    {{- $_ := set $scan "inline" (concat $scan.inline (include "idempotency.tableSpellings" (list .) | fromJsonArray)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the scan, a Gateway, one of `routeTable` that no covered request takes, and the tables that they do take. */}}
{{- define "idempotency.addIdleTable" -}}
{{- $fault := printf "forwards no covered request by the route table %s, so nothing is detached there: set `routeTable` to %s" (index . 2) (include "idempotency.tableSpellings" (last .)) }}
{{- include "idempotency.addFinding" (list (first .) "rule-unrouted" (index . 1) $fault) }}
{{- end }}

{{/* Takes the scan. Finds the hosts outside `hosts` on which a covered path reaches a protected backend. */}}
{{- define "idempotency.scanHosts" -}}
{{- range $route := .routes }}
  {{- with $backend := include "idempotency.sharedBackend" (list $ $route) }}
    {{- range $host := $route.hosts }}
      {{- $isWithin := false }}
      {{- range $.rules }}
        {{- $isWithin = or $isWithin (has $host (include "idempotency.sharedHosts" (list .hosts (list $host)) | fromJsonArray)) }}
      {{- end }}
      {{- if not $isWithin }}
        {{- $fault := printf "leads a covered path of the host %s to %s unprotected: add that host to `hosts`, or take it from the route" $host $backend }}
        {{- include "idempotency.addFinding" (list $ "rule-hosts" $route.resource $fault) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
