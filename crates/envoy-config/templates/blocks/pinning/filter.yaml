name: idempotency_context
# Tells the execution listener which route and cluster Envoy has chosen, and who the client is. It replaces what a client
# sends under these names, and the route table removes them again.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    {%- for header in Pinning::CONTEXT %}
    - remove: {{ header.name }}
    - append: { header: { key: {{ header.name }}, value: "{{ header.format }}" } }
    {%- endfor %}
    # If the Wasm module removed these itself, Envoy would choose the route again.
    {%- for name in REMOVED %}
    - remove: {{ name }}
    {%- endfor %}
