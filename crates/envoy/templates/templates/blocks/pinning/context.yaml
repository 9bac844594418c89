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
    - append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: {{ Pinning::SCHEME_HEADER }}, value: "%REQ(:scheme)%" } }
    {%- if suppresses_envoy_headers %}
    # The hop to the execution listener adds this in spite of the router's suppress_envoy_headers.
    response_mutations:
    - remove: x-envoy-upstream-service-time
    {%- endif %}
