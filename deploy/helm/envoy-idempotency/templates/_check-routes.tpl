{{/* Takes the scan. Finds the routes of a gateway or a waypoint on which a covered request can run twice. */}}
{{- define "idempotency.checkRoutes" -}}
{{- if .rules }}
  {{- range .routes }}
    {{- if .isCovered }}
      {{- include "idempotency.checkCoveredRoute" (list $ .) }}
    {{- end }}
    {{- if and .hasPath .forwards }}
      {{- include "idempotency.checkBypass" (list $ .) }}
    {{- end }}
  {{- end }}
  {{- include "idempotency.checkTablesAreTaken" . }}
  {{- include "idempotency.checkRewrites" . }}
{{- end }}
{{- end }}

{{/* Takes the scan and a route. */}}
{{- define "idempotency.checkCoveredRoute" -}}
{{- $scan := first . }}
{{- $route := last . }}
{{- $resource := $route.resource }}
{{- with $route.retry }}
  {{- include "idempotency.checkRetry" (list $scan $route $resource .) }}
{{- end }}
{{- $origin := ternary $route ($route.parent | default $route) (hasKey $route.rule "retries") }}
{{- $hasDefaultRetries := and $route.rule.route (or (not (hasKey $origin.rule "retries")) (and $origin.retry (not $origin.rule.retries.retryOn))) }}
{{- if and $hasDefaultRetries $route.forwards (or $scan.gap $route.gap) }}
  {{- $doubt := printf "has Istio's default retries in %s, which resend a request whose response has the header grpc-status: 1 or 14" $route.place }}
  {{- include "idempotency.report" (list $scan "route-retries" $resource $doubt "warnings") }}
{{- end }}
{{- with regexFind (printf "x-envoy-[a-z-]*(%s)[a-z-]*" (join "|" $scan.lists.retryHeaderWords)) (toJson $route.changes | lower) }}
  {{- $fault := printf "changes the header %s in %s, which can resend requests that may have run: remove that" . $route.place }}
  {{- include "idempotency.addFinding" (list $scan "route-retries" $resource $fault) }}
{{- end }}
{{- if and $route.mirrors (not $route.isShadowed) }}
  {{- $fault := printf "has a mirror in %s, which also executes each request: remove it, unless its target has no side effects" $route.place }}
  {{- include "idempotency.addFinding" (list $scan "mirroring" $resource $fault) }}
{{- end }}
{{- include "idempotency.checkFields" (list $scan $resource "spec" (omit $resource.spec "http" "rules")) }}
{{- include "idempotency.checkFields" (list $scan $resource (splitList "[" $route.place | first) $route.rule) }}
{{- end }}

{{/* Takes the scan, a route, a resource, and the retry that it gives the route: a dict of conditions, place, remedy and timeout. */}}
{{- define "idempotency.checkRetry" -}}
{{- $scan := first . }}
{{- $route := index . 1 }}
{{- $retry := last . }}
{{- $gap := $scan.gap | default $route.gap }}
{{- $unsafe := list }}
{{- range compact $retry.conditions }}
  {{- /* The guard gives each response the header for which one condition retries. */}}
  {{- if or (eq . $scan.lists.unguardedRetry) (and $gap (not (has . $scan.lists.safeRetries))) }}
    {{- $unsafe = append $unsafe . }}
  {{- end }}
{{- end }}
{{- $why := ternary "" ". Another route has the covered paths, but this one gets their other spellings" (not $route.isShadowed) }}
{{- with join "," $unsafe }}
  {{- $fault := printf "has %s in %s, which resends requests that may have run (%s): %s%s" . $retry.place ($gap | default "despite the retry guard") $retry.remedy $why }}
  {{- include "idempotency.addFinding" (list $scan "route-retries" (index $ 2) $fault) }}
{{- end }}
{{- with $retry.timeout }}
  {{- include "idempotency.addFinding" (list $scan "route-retries" (index $ 2) (printf "has %s, which gives up a try that may be running: remove it%s" . $why)) }}
{{- end }}
{{- end }}

{{/* Takes the scan, and a route or a rewrite. The first of its backends that covered requests reach too. */}}
{{- define "idempotency.sharedBackend" -}}
{{- $shared := "" }}
{{- range (last .).backends }}
  {{- $shared = $shared | default (ternary . "" (has . (first $).backends)) }}
{{- end }}
{{- $shared }}
{{- end }}

{{/* Takes the scan, and a route with a covered path. Finds whether it reaches a protected backend without the filter, or outside `hosts`. */}}
{{- define "idempotency.checkBypass" -}}
{{- $scan := first . }}
{{- $root := $scan.root }}
{{- $route := last . }}
{{- $backend := include "idempotency.sharedBackend" . }}
{{- if and $backend $route.lacksFilter }}
  {{- $remedy := ternary "add it to `routes`" "move it to the release's namespace and add it to `routes`" (eq $route.resource.metadata.namespace $root.Release.Namespace) }}
  {{- $fault := printf "leads a covered path to %s unprotected: %s, or narrow its matches" $backend $remedy }}
  {{- include "idempotency.addFinding" (list $scan "bypassed" $route.resource $fault) }}
{{- else if and $backend (not $root.Values.routes) (not $root.Values.grpcRoutes) }}
  {{- range $host := $route.hosts }}
    {{- $isWithin := false }}
    {{- range $scan.rules }}
      {{- $isWithin = or $isWithin (has $host (include "idempotency.sharedHosts" (list .hosts (list $host)) | fromJsonArray)) }}
    {{- end }}
    {{- if not $isWithin }}
      {{- $fault := printf "leads a covered path of the host %s to %s unprotected: add that host to `hosts`, or take it from the route" $host $backend }}
      {{- include "idempotency.addFinding" (list $scan "rule-hosts" $route.resource $fault) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
