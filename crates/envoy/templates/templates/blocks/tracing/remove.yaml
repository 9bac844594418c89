name: idempotency_trace_end
# A request that gets here runs inline, and has its trace headers from the router.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    {%- for carrier in Tracing::carriers() %}
    - remove: {{ carrier }}
    {%- endfor %}
