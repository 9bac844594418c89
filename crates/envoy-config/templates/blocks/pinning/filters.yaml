# If an earlier filter has changed the route, this makes Envoy choose the new one before the next filter reads it. It also
# removes the module's own headers, which the Wasm module can't do without changing the route.
- name: idempotency_choose_route
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      request_mutations:
      {%- for name in REMOVED %}
      - remove: {{ name }}
      {%- endfor %}
# Tells the execution listener which route and cluster Envoy has chosen, and who the client is. It replaces what a client
# sends under these names, and the route table removes them again.
- name: idempotency_context
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
    mutations:
      request_mutations:
      {%- for header in Pinning::CONTEXT %}
      - remove: {{ header.name }}
      - append: { header: { key: {{ header.name }}, value: "{{ header.format }}" } }
      {%- endfor %}
      {%- if suppresses_envoy_headers %}
      # The hop to the execution listener adds this in spite of the router's suppress_envoy_headers.
      response_mutations:
      - remove: x-envoy-upstream-service-time
      {%- endif %}
