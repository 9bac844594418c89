{{/*
Reads each rule of a VirtualService, an HTTPRoute or a GRPCRoute into one of the scan's `routes`, a dict of:
  resource, rule, place, parent   where it is written, and the route that delegates to it
  matches                         each a `pathMatch` with method and isPathOnly
  backends, changes, mirrors      their full hosts, its filters or changes of headers, and whether it has a mirror
  retry, gap                      see `checkRetry`, and why it lacks the retry guard
  forwards, isShadowed            whether it has a backend, and whether another route takes the rules' paths as they are spelt
  hasPath, isCovered              whether it may take a covered path on any host, and whether a covered request
It also has the fields of its resource's binding to the proxies:
  hosts, listeners, isAttached    where it is served, and whether anywhere
  lacksFilter, isStrict           whether the filter is not on it, and see `addLoss`
The scan's `tables` has a dict for each listener: gateway, listener, the names that its route table may have, and redirects.
*/}}

{{/* Takes the scan and a route. Adds that, with what the rules say of it. */}}
{{- define "idempotency.addRoute" -}}
{{- $scan := first . }}
{{- $route := last . }}
{{- $isReached := and $route.isAttached (or (not $route.parent) $route.parent.hasPath) }}
{{- $_ := set $route "hasPath" (and $isReached (include "idempotency.mayTake" (list $scan.rules list $route.matches))) }}
{{- range $scan.rules }}
  {{- if and $route.hasPath (not $route.lacksFilter) (include "idempotency.mayTake" (list (list .) $route.hosts $route.matches)) }}
    {{- $_ := set $route "isCovered" true }}
    {{- if .trustsRetries }}
      {{- $_ := set $route "gap" "a rule with trust_route_retries has no retry guard" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and $route.isCovered $route.forwards }}
  {{- include "idempotency.add" (concat (list $scan "backends") $route.backends) }}
{{- end }}
{{- $_ := set $scan "routes" (append $scan.routes $route) }}
{{- end }}

{{/* Takes a match of a delegate and one of its parent. Istio's `hasConflict`: "certain" for their paths, "possible" for the rest, or empty. */}}
{{- define "idempotency.conflict" -}}
{{- $own := first . }}
{{- $parent := last . }}
{{- $inner := $own.uri | default dict }}
{{- $outer := $parent.uri | default dict }}
{{- $isWithin := or (and $outer.exact (deepEqual $inner $outer)) (and $outer.prefix (hasPrefix $outer.prefix (or $inner.exact $inner.prefix ""))) }}
{{- $mayConflict := or (ne (not $own.ignoreUriCase) (not $parent.ignoreUriCase)) (and $parent.sourceNamespace (not $own.sourceNamespace)) }}
{{- range $name, $value := omit $own "uri" "name" }}
  {{- $mayConflict = or $mayConflict (and (hasKey $parent $name) (or (not (deepEqual $value (get $parent $name))) (contains `"regex":` (toJson $value)))) }}
{{- end }}
{{- if and $inner $outer (not $isWithin) }}certain{{ else if $mayConflict }}possible{{ end }}
{{- end }}

{{/*
Takes the `match` of a route in a VirtualService, and that of its parent. The route's matches, as JSON. One with `shadows` leaves later
routes of its resource nothing of its paths. Istio drops the whole route if one match conflicts with all of the parent's.
*/}}
{{- define "idempotency.virtualMatches" -}}
{{- $matches := list }}
{{- $isKept := true }}
{{- range $own := first . | default (list dict) }}
  {{- $fits := false }}
  {{- range $inherited := last $ | default (list dict) }}
    {{- $conflict := and (first $) (last $) (include "idempotency.conflict" (list $own $inherited)) | default "" }}
    {{- $fits = or $fits (not $conflict) }}
    {{- if ne $conflict "certain" }}
      {{- $path := include "idempotency.pathMatch" ($own.uri | default $inherited.uri | default (dict "prefix" "/")) | fromJson }}
      {{- $addsOnlyPath := not (or $conflict (omit $own "uri" "name" "ignoreUriCase")) }}
      {{- $isPathOnly := and $addsOnlyPath (not (omit $inherited "uri" "name" "ignoreUriCase")) }}
      {{- $matches = append $matches (merge $path (dict
        "method" (dig "exact" "" ($own.method | default $inherited.method | default dict))
        "isPathOnly" $isPathOnly "shadows" (or $isPathOnly (and $addsOnlyPath (eq (len (last $)) 1))))) }}
    {{- end }}
  {{- end }}
  {{- $isKept = and $isKept $fits }}
{{- end }}
{{- range ternary list $matches $isKept }}
  {{- $_ := unset (unset . "shadows") "isPathOnly" }}
{{- end }}
{{- uniq $matches | toJson }}
{{- end }}

{{/* Takes the scan, a VirtualService, its binding, the route that delegates to it, and the VirtualServices to which it may delegate. */}}
{{- define "idempotency.readVirtualService" -}}
{{- $scan := first . }}
{{- $service := index . 1 }}
{{- $parent := index . 3 }}
{{- $isShadowed := false }}
{{- range $number, $rule := $service.spec.http }}
  {{- $matches := include "idempotency.virtualMatches" (list .match (dig "rule" "match" list $parent)) | fromJsonArray }}
  {{- $backends := list }}
  {{- $changes := list .headers }}
  {{- range .route }}
    {{- $backends = append $backends (include "idempotency.fullHost" (list $scan.root .destination.host $service.metadata.namespace)) }}
    {{- $changes = append $changes .headers }}
  {{- end }}

  {{- $place := printf "spec.http[%d]" $number }}
  {{- $route := dict
    "resource" $service "rule" $rule "place" $place "parent" $parent "matches" $matches "backends" $backends "changes" (compact $changes)
    "mirrors" (or .mirror .mirrors) "isShadowed" $isShadowed "forwards" (and (or .route .delegate) (not $isShadowed)) }}
  {{- if gt (int (dig "retries" "attempts" 0 .)) 0 }}
    {{- $_ := set $route "retry" (dict
      "conditions" (.retries.retryOn | default "" | toString | nospace | splitList ",") "place" (print $place ".retries.retryOn")
      "remedy" "set it to \"connect-failure,refused-stream\"" "timeout" (and .retries.perTryTimeout (print $place ".retries.perTryTimeout"))) }}
  {{- end }}
  {{- include "idempotency.addRoute" (list $scan (merge $route (index $ 2))) }}

  {{- with $delegate := .delegate }}
    {{- range last $ }}
      {{- if and (eq .metadata.name $delegate.name) (eq .metadata.namespace ($delegate.namespace | default $service.metadata.namespace)) }}
        {{- include "idempotency.readVirtualService" (list $scan . (index $ 2) $route list) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- /* The first route that matches wins. What a delegate leaves goes on to the next. */}}
  {{- $isShadowed = or $isShadowed $route.delegateTakesAll (not (or .match .delegate)) }}
  {{- range $matches }}
    {{- if and .shadows (not $rule.delegate) (include "idempotency.takesAllPaths" (list $scan.rules .)) }}
      {{- $isShadowed = true }}
      {{- if and $parent .isPathOnly }}
        {{- $_ := set $parent "delegateTakesAll" true }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a match of an HTTPRoute or a GRPCRoute. That of a route, as JSON. */}}
{{- define "idempotency.httpMatch" -}}
{{- $type := get (dict "PathPrefix" "segments" "Exact" "exact") (dig "path" "type" "PathPrefix" .) | default "regex" }}
{{- $match := include "idempotency.pathMatch" (dict $type (dig "path" "value" "/" .)) | fromJson }}
{{- if kindIs "string" .method }}
  {{- $_ := set $match "method" .method }}
{{- else if and .method .method.service (eq (.method.type | default "Exact") "Exact") }}
  {{- $_ := set $match "path" (printf "/%s/" .method.service | lower) }}
{{- end }}
{{- merge $match (dict "isPathOnly" (not (omit . "path"))) (pick . "headers") | toJson }}
{{- end }}

{{/* Takes the scan, an HTTPRoute or a GRPCRoute, and its binding. */}}
{{- define "idempotency.readHttpRoute" -}}
{{- $scan := first . }}
{{- $resource := index . 1 }}
{{- $routes := list }}
{{- $longestCover := 0 }}
{{- range $number, $rule := $resource.spec.rules }}
  {{- $matches := list }}
  {{- range .matches | default (list dict) }}
    {{- $match := include "idempotency.httpMatch" . | fromJson }}
    {{- $matches = append $matches $match }}
    {{- if and $match.isPathOnly (include "idempotency.takesAllPaths" (list $scan.rules $match)) }}
      {{- $longestCover = max $longestCover (len $match.written) }}
    {{- end }}
  {{- end }}
  {{- $backends := list }}
  {{- $changes := .filters | default list }}
  {{- range .backendRefs }}
    {{- $backends = append $backends (include "idempotency.fullHost" (list $scan.root .name (.namespace | default $resource.metadata.namespace))) }}
    {{- $changes = concat $changes (.filters | default list) }}
  {{- end }}

  {{- $place := printf "spec.rules[%d]" $number }}
  {{- $route := dict
    "resource" $resource "rule" $rule "place" $place "matches" $matches "backends" $backends "changes" $changes
    "mirrors" (contains `"type":"RequestMirror"` (toJson .filters)) "forwards" (not (contains `"type":"RequestRedirect"` (toJson .filters))) }}
  {{- if contains `"kind":"HTTPRouteFilter"` (toJson .backendRefs) }}
    {{- $_ := set $route "gap" "the retry guard doesn't cover a backendRef with an HTTPRouteFilter" }}
  {{- end }}
  {{- if and (hasKey . "retry") (ne (toString (dig "retry" "attempts" 1 .)) "0") }}
    {{- $_ := set $route "retry" (dict
      "conditions" (list "`retry`") "place" $place "remedy" "remove it, since it can't be limited to connect-failure and refused-stream"
      "timeout" (and (regexMatch "[1-9]" (dig "timeouts" "backendRequest" "" .)) (print $place ".timeouts.backendRequest beside `retry`"))) }}
  {{- end }}
  {{- $routes = append $routes (merge $route (last $)) }}
{{- end }}

{{- /* The longest prefix wins. */}}
{{- range $routes }}
  {{- $isShadowed := true }}
  {{- range .matches }}
    {{- $isShadowed = and $isShadowed (eq .type "segments") (lt (len .written) $longestCover) }}
  {{- end }}
  {{- include "idempotency.addRoute" (list $scan (set . "isShadowed" $isShadowed)) }}
{{- end }}
{{- end }}

{{/* Takes a route and a Gateway. Whether it names that Gateway, and its `listeners`, `hosts` and `isAttached` there, as JSON. */}}
{{- define "idempotency.attachment" -}}
{{- $route := first . }}
{{- $gateway := last . }}
{{- $listeners := list }}
{{- $hosts := list }}
{{- $namesGateway := false }}
{{- range $parent := $route.spec.parentRefs }}
  {{- $namespace := .namespace | default $route.metadata.namespace }}
  {{- if and (eq (.kind | default "Gateway") "Gateway") (eq .name $gateway.metadata.name) (eq $namespace $gateway.metadata.namespace) }}
    {{- $namesGateway = true }}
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
{{- dict "namesGateway" $namesGateway "isAttached" (not (empty $listeners)) "listeners" $listeners "hosts" (uniq $hosts) | toJson }}
{{- end }}
