name: {{ name }}
{%- if !self.copied_headers().is_empty() %}
# Envoy removes these after the virtual host has copied them.
request_headers_to_remove: [{% for header in self.copied_headers() %}"{{ header }}"{% if !loop.last %}, {% endif %}{% endfor %}]
{%- endif %}
virtual_hosts:
{%- for is_hostless in [false, true] %}
{%- if *is_hostless %}
- name: no_host
  domains: ["{{ NO_HOST }}"]
  {%- if upstream.is_tls %}
  request_headers_to_remove: [x-forwarded-host]
  {%- endif %}
{%- else %}
- name: payments
  domains: ["*"]
{%- endif %}
  {%- if !hidden.is_empty() %}
  # Only the filter chain for untrusted peers has this filter.
  typed_per_filter_config:
    hide_scope:
      "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutationPerRoute
      mutations:
        request_mutations:
        {%- for header in hidden %}
        {%- if let Some(value) = header.value %}
        - append: { header: { key: {{ header.alias }}, value: {{ value }} } }
        {%- endif %}
        - remove: {{ header.name }}
        {%- endfor %}
  {%- endif %}
  {%- if forwarded_key.is_some() || !hidden.is_empty() %}
  request_headers_to_add:
  {%- endif %}
  {%- for header in hidden %}
  - { append_action: ADD_IF_ABSENT, header: { key: {{ header.name }}, value: "%REQ({{ header.alias }})%" } }
  {%- endfor %}
  {%- if let Some(key) = forwarded_key %}
  {%- for source in key.sources %}
  - { append_action: OVERWRITE_IF_EXISTS_OR_ADD, header: { key: "{{ key.name }}", value: "%REQ({{ source }})%" } }
  {%- endfor %}
  {%- endif %}
  routes:
  {%- for route in routes %}
  {%- for is_grpc in protocols %}
  {%- if let Some(pause) = route.pause(**is_grpc) %}
  - {{ pause|indent(4) }}
  {%- endif %}
  - match:
      prefix: /
      {%- if *is_grpc %}
      grpc: {}
      {%- endif %}
      {%- match route.requests %}
      {%- when Requests::Safe %}
      headers: [ { name: ":method", string_match: { safe_regex: { regex: "{{ SAFE_METHODS.join("|") }}" } } } ]
    typed_per_filter_config:
      {%- for name in ["idempotency", "verdict", "reroute"] %}
      {{ name }}: { "@type": type.googleapis.com/envoy.config.route.v3.FilterConfig, disabled: true }
      {%- endfor %}
    # As the module does for other requests.
    request_headers_to_remove: [{{ REMOVED.join(", ") }}]
      {%- when Requests::Passed %}
      filter_state: [ { key: idempotency.verdict, string_match: { safe_regex: { regex: '-?|(bypassed|shadow)\..*' } } } ]
      {%- when Requests::All %}
      {%- endmatch %}
    route:
      cluster: {% if *is_grpc %}payments-grpc{% else %}payments{% endif %}
      {%- if *is_hostless || upstream.is_tls %}
      # A service with TLS answers to the name in its certificate, and HTTP/1.1 needs a host.
      host_rewrite_literal: {{ Scalar::json(upstream.authority().as_str()) }}
      {%- endif %}
      {%- match route.limit %}
      {%- when Limit::Unlimited %}
      timeout: 0s
      idle_timeout: 0s
      {%- when Limit::UntilResponse(timeout) %}
      # The time limit ends when the response begins, so that a response may stream. Without retry_on, nothing is sent twice.
      timeout: 0s
      retry_policy: { num_retries: 0, per_try_timeout: {{ timeout }} }
      idle_timeout: {{ idle }}
      {%- when Limit::Whole(timeout) %}
      timeout: {{ timeout }}
      idle_timeout: {{ idle }}
      {%- endmatch %}
  {%- endfor %}
  {%- endfor %}
{%- endfor %}
