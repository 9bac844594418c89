{{/* What leads a waypoint's requests to the execution listener, and what `detached` refuses there. */}}

{{/* The patches of the EnvoyFilter. A waypoint takes those of SIDECAR_INBOUND, and its Services are in the listener main_internal. */}}
{{- define "idempotency.waypointPatches" -}}
{{- $execution := include "idempotency.executions" . | fromJsonArray | first }}
{{- $name := $execution.name }}
- applyTo: CLUSTER
  match: { context: SIDECAR_INBOUND }
  patch:
    operation: ADD
    value: {{- include "idempotency.executionCluster" $execution | nindent 6 }}
- applyTo: LISTENER
  match: { context: SIDECAR_INBOUND }
  patch:
    operation: ADD
    value: {{- include "idempotency.executionListener" (list . $execution) | nindent 6 }}
# Istio patches only the route that it gives a Service without routes. So one with an HTTPRoute or a VirtualService runs inline.
- applyTo: HTTP_ROUTE
  match:
    context: SIDECAR_INBOUND
    routeConfiguration:
      vhost: { route: { name: default, action: ROUTE } }
  patch:
    operation: MERGE
    value:
      metadata: { filter_metadata: { {{ $name }}: { execution: detached } } }
# Tells the execution listener where the request was going, in place of anything that the client says.
- applyTo: HTTP_FILTER
  match: {{- include "idempotency.waypointRouter" . | nindent 4 }}
  patch:
    operation: INSERT_FIRST
    value:
      name: {{ $name }}
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
        mutations:
          request_mutations:
          - remove: x-idempotency-inbound-cluster
          - append: { header: { key: x-idempotency-inbound-cluster, value: "%UPSTREAM_CLUSTER_RAW%" } }
# No patch reaches the routes of the requests that run inline. So this filter removes that header, and forbids their retries.
- applyTo: HTTP_FILTER
  match: {{- include "idempotency.waypointRouter" . | nindent 4 }}
  patch:
    operation: INSERT_BEFORE
    value:
      name: {{ $name }}.inline
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
        clear_route_cache: false
        default_source_code:
          inline_string: |
            function envoy_on_request(handle)
              handle:headers():remove("x-idempotency-inbound-cluster")

              local state = handle:streamInfo():filterState()
              -- The module of 0.5.0 has only its log line.
              local line = state:get("wasm.idempotency") or ""
              if state:get("wasm.idempotency.claimed") or line:find("^executing") or line:find("^unprotected") then
                handle:headers():replace("x-envoy-max-retries", "0")
              end
            end
{{- end }}

{{/* The match of the routers of a waypoint's Services. Its other listener carries the clients' tunnels. */}}
{{- define "idempotency.waypointRouter" -}}
context: SIDECAR_INBOUND
listener:
  name: main_internal
  filterChain:
    filter:
      name: envoy.filters.network.http_connection_manager
      subFilter: { name: envoy.filters.http.router }
{{- end }}

{{/* The waypoint's part of _check-detached-istio.tpl. Routes need no check, because their requests run inline. */}}
{{- define "idempotency.checkDetachedOnWaypoint" -}}
{{- $hosts := dict }}
{{- range .Values.services }}
  {{- include "idempotency.checkDeclaredPorts" (lookup "v1" "Service" $.Release.Namespace . | list | compact) }}
  {{- $_ := set $hosts (include "idempotency.fullHost" (list $ . $.Release.Namespace)) true }}
{{- end }}
{{- /* Istio puts a hash into the route, and the execution listener has its own. */}}
{{- include "idempotency.checkDestinationRules" (list . $hosts "consistentHash|useClientProtocol|proxyProtocol") }}
{{- end }}

{{/* Takes the root and an extension. Not empty if that applies to one of `services`. A waypoint ignores selectors. */}}
{{- define "idempotency.targetsWaypoint" -}}
{{- $root := first . }}
{{- $extension := last . }}
{{- $targets := list (list "GatewayClass" "istio-waypoint") }}
{{- if eq $extension.metadata.namespace $root.Release.Namespace }}
  {{- $targets = append $targets (list "Gateway" $root.Values.gateway) }}
  {{- range $root.Values.services }}
    {{- $targets = append $targets (list "Service" .) }}
  {{- end }}
{{- end }}
{{- range $targets }}
  {{- include "idempotency.targets" (list $extension (dict "kind" (first .) "metadata" (dict "name" (last .)))) }}
{{- end }}
{{- end }}
