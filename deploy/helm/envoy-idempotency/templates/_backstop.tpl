{{/*
The backstop: filters in front of the router, which answer 503 to a covered request that the idempotency filter has not seen,
or has seen only in shadow mode. They don't need the module, so they are there while the filter is missing.
_coverage.tpl says which requests are covered.
*/}}

{{/* Why a release that enforces a rule has no backstop. Empty if it has one, or needs none. */}}
{{- define "idempotency.backstopGap" -}}
{{- if include "idempotency.isEnforcing" . }}{{ include "idempotency.backstopRemedy" . }}{{ end }}
{{- end }}

{{/* What the values need for a backstop, whether or not they enforce a rule yet. Empty if they lack nothing. */}}
{{- define "idempotency.backstopRemedy" -}}
{{- $rules := include "idempotency.coverageRules" . | fromJsonArray }}
{{- $gap := "" }}
{{- range $rules }}
  {{- if and .path.regex (not (include "idempotency.fitsEnvoy" .path.regex)) }}
    {{- $gap = printf "write the regex of the rule %s in the syntax of RE2, and with fewer than 1000 counted repetitions" .name }}
  {{- end }}
{{- end }}
{{- if and (eq .Values.target "envoy-gateway") (not .Values.envoyGateway.backstop) }}
  {{- $gap = "set `envoyGateway.backstop`" }}
{{- end }}
{{- $gap }}
{{- end }}

{{/*
Takes a regex. Empty if Envoy may reject it, and with it the whole listener. Go's syntax is that of Envoy's RE2, which lacks some of
Rust's word boundaries. Istio also limits the size of the compiled program.
*/}}
{{- define "idempotency.fitsEnvoy" -}}
{{- $repetitions := 0 }}
{{- range regexFindAll "[0-9]+,?}" . -1 }}
  {{- $repetitions = add $repetitions (trimAll ",}" .) }}
{{- end }}
{{- if and (regexMatch (printf "(?:%s)|" .) "") (not (regexMatch `\\[<>]|\\b[{]` .)) (le $repetitions 2000) }}true{{ end }}
{{- end }}

{{/* Takes the root and a mode. The names of the rules in that mode, as JSON. */}}
{{- define "idempotency.ruleNames" -}}
{{- $names := list }}
{{- range include "idempotency.coverageRules" (first .) | fromJsonArray }}
  {{- if eq .mode (last $) }}
    {{- $names = append $names .name }}
  {{- end }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{- define "idempotency.isEnforcing" -}}
{{ if and .Values.enabled (include "idempotency.ruleNames" (list . "enforce") | fromJsonArray) }}true{{ end }}
{{- end }}

{{- define "idempotency.hasBackstop" -}}
{{ if and (include "idempotency.isEnforcing" .) (not (include "idempotency.backstopGap" .)) }}true{{ end }}
{{- end }}

{{/*
Takes the root, and a name for the statistics. The filters, in their order. RBAC decides, but could only answer 403. The second
filter copies its verdict to where the third can match it: Istio's Envoy has no matcher for metadata.
*/}}
{{- define "idempotency.backstopFilters" -}}
{{- $root := first . }}
{{- $name := printf "%s.%s" $root.Release.Namespace $root.Release.Name }}
{{- $prefix := print (last .) "_" -}}
- name: {{ $name }}.unseen.backstop
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC
    shadow_rules_stat_prefix: {{ $prefix }}
    shadow_rules:
      action: DENY
      policies:
        unseen:
          permissions: [ { any: true } ]
          principals:
          - and_ids:
              ids:
              - not_id: { header: { name: ":method", string_match: { safe_regex: { regex: GET|HEAD|OPTIONS|TRACE|CONNECT } } } }
              - or_ids:
                  ids:
                  # The module of each release writes this line before a covered request goes on, also one that it lets pass.
                  - not_id: { filter_state: { key: wasm.idempotency, string_match: { contains: " rule=" } } }
                  # The proxy has kept its settings from shadow mode. After a claim, the line is that of another release.
                  - and_ids:
                      ids:
                      - filter_state: { key: wasm.idempotency, string_match: { prefix: shadow. } }
                      - not_id: { filter_state: { key: wasm.idempotency.claimed, string_match: { exact: "true" } } }
                      - or_ids:
                          ids:
                          {{- range include "idempotency.ruleNames" (list $root "enforce") | fromJsonArray }}
                          - filter_state: { key: wasm.idempotency, string_match: { contains: {{ printf " rule=%s " . | quote }} } }
                          {{- end }}
              - {{ include "idempotency.covered" $root }}
          {{- with include "idempotency.backstopCondition" $root }}
          condition: {{ . }}
          {{- end }}
- name: {{ $name }}.verdict.backstop
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
    on_request_headers:
    - object_key: idempotency.backstop
      factory_key: envoy.string
      format_string: { text_format_source: { inline_string: "%DYNAMIC_METADATA(envoy.filters.http.rbac:{{ $prefix }}shadow_engine_result)%" } }
- name: {{ $name }}.backstop
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
    extension_config:
      name: refuse
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault
        abort: { http_status: 503, percentage: { numerator: 100 } }
        # The default keys belong to the operator's own faults, and would switch this one off with them.
        abort_percent_runtime: idempotency_backstop.abort_percent
        abort_http_status_runtime: idempotency_backstop.http_status
        max_active_faults_runtime: idempotency_backstop.max_active_faults
        disable_downstream_cluster_stats: true
    {{- include "idempotency.onlyIfState" (list "idempotency.backstop" "denied") | nindent 4 }}
{{- end }}

{{/* Takes a filter state, and a regex. The field of an ExtensionWithMatcher that skips its filter unless the two match. */}}
{{- define "idempotency.onlyIfState" -}}
xds_matcher:
  matcher_list:
    matchers:
    - predicate:
        not_matcher:
          single_predicate:
            input:
              name: state
              typed_config: { "@type": type.googleapis.com/envoy.extensions.matching.common_inputs.network.v3.FilterStateInput, key: {{ first . }} }
            value_match: { safe_regex: { google_re2: {}, regex: {{ last . | quote }} } }
      on_match:
        action: { name: skip, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.common.matcher.action.v3.SkipFilter } }
{{- end }}

{{/* The expression for the Services or the routes that have the filter, as JSON. Empty if all requests of the proxy pass it. */}}
{{- define "idempotency.backstopCondition" -}}
{{- $tests := list }}
{{- /* A waypoint names the filter chain of a Service's port inbound-vip|PORT|http|HOST. */}}
{{- range .Values.services }}
  {{- $tests = append $tests (list "filter_chain_name" "endsWith" (printf "|%s.%s.svc.%s" . $.Release.Namespace $.Values.clusterDomain)) }}
{{- end }}
{{- if eq .Values.target "envoy-gateway" }}
  {{- $isWhole := not (or .Values.routes .Values.grpcRoutes) }}
  {{- range $kind, $names := dict "httproute" .Values.routes "grpcroute" .Values.grpcRoutes }}
    {{- /* Only a route switches the filter on, so a request without one keeps its 404. */}}
    {{- if $isWhole }}
      {{- $tests = append $tests (list "route_name" "startsWith" (print $kind "/")) }}
    {{- end }}
    {{- range $names }}
      {{- $tests = append $tests (list "route_name" "startsWith" (printf "%s/%s/%s/" $kind $.Release.Namespace .)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $tests }}{{ include "idempotency.anyTest" . }}{{ end }}
{{- end }}

{{/* Takes a list of a field of `xds`, a function and its argument each. It halves the list, because Envoy limits the depth. */}}
{{- define "idempotency.anyTest" -}}
{{- if eq (len .) 1 }}
  {{- $test := first . }}
  {{- $target := dict "select_expr" (dict "operand" (dict "ident_expr" (dict "name" "xds")) "field" (first $test)) }}
  {{- $argument := dict "const_expr" (dict "string_value" (last $test)) }}
  {{- dict "call_expr" (dict "target" $target "function" (index $test 1) "args" (list $argument)) | toJson }}
{{- else }}
  {{- $middle := div (len .) 2 }}
  {{- $halves := list (include "idempotency.anyTest" (slice . 0 $middle) | fromJson) (include "idempotency.anyTest" (slice . $middle) | fromJson) }}
  {{- dict "call_expr" (dict "function" "_||_" "args" $halves) | toJson }}
{{- end }}
{{- end }}

{{/* Takes the name of a listener of Envoy Gateway. That of its backstop in the statistics, where `helm test` looks for it. */}}
{{- define "idempotency.backstopStatistics" -}}
idempotency_backstop_{{ sha256sum . | trunc 8 }}
{{- end }}
