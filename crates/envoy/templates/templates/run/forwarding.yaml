# Envoy puts the peer into x-envoy-external-address, and takes no peer for internal.
use_remote_address: true
{%- if let Peers::Trusted(_) = peers %}
preserve_external_request_id: true
forward_client_cert_details: ALWAYS_FORWARD_ONLY
{%- endif %}
early_header_mutation_extensions:
- name: forwarding
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
    mutations:
    - remove_on_match: { key_matcher: { prefix: x-envoy- } }
    - remove_on_match: { key_matcher: { prefix: x-idempotency-forwarded- } }
    {%- if let Some(key) = run.forwarded_key %}
    # Only the routes may set the header in which the service gets the key.
    - remove_on_match: { key_matcher: { safe_regex: { regex: "{{ key.name_pattern() }}" } } }
    {%- endif %}
    {%- match peers %}
    {%- when Peers::Trusted(_) %}
    # If Envoy itself believed the peer, the scheme and x-envoy-external-address would change, and with them fingerprints and
    # scopes. So the values go past Envoy and the filter, and the service's cluster puts them back.
    - append: { header: { key: x-idempotency-forwarded-for, value: "%REQ(x-forwarded-for)%" } }
    - append: { header: { key: x-idempotency-forwarded-proto, value: "%REQ(x-forwarded-proto)%" } }
    {%- when Peers::Others { kept } %}
    {%- for name in kept %}
    - append:
        append_action: OVERWRITE_IF_EXISTS_OR_ADD
        header: { key: x-idempotency-kept-{{ loop.index }}, value: "%REQ({{ name }})%" }
    {%- endfor %}
    - append:
        header:
          key: x-idempotency-forwarded-mark
          value: "{% for name in self::usual_names(kept) %}%REQ({{ name }}):1%{% endfor %}"
    # WSGI and CGI read an underscore as a hyphen.
    - remove_on_match: { key_matcher: { safe_regex: { regex: "x[-_]forwarded[-_].*|forwarded|x[-_]real[-_]ip" } } }
    {%- for name in kept %}
    - append: { header: { key: {{ name }}, value: "%REQ(x-idempotency-kept-{{ loop.index }})%" } }
    - remove: x-idempotency-kept-{{ loop.index }}
    {%- endfor %}
    {%- endmatch %}
    {%- if run.upstream.is_tls %}
    # The routes replace the host.
    - append: { append_action: ADD_IF_ABSENT, header: { key: x-forwarded-host, value: "%REQ(:authority)%" } }
    {%- endif %}
