{{/* What leads a waypoint's requests to the execution listener. */}}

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
  match: {{- include "idempotency.clientsRouter" . | nindent 4 }}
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
# No patch reaches the routes of the requests that run inline, so this filter removes that header.
- applyTo: HTTP_FILTER
  match: {{- include "idempotency.clientsRouter" . | nindent 4 }}
  patch:
    operation: INSERT_BEFORE
    value:
      name: {{ $name }}.without-cluster
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
        mutations: { request_mutations: [ { remove: x-idempotency-inbound-cluster } ] }
{{- end }}
