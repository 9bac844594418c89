{{ head }}

defaults:
  {%- if !head.envoy.is_empty() %}
  {% include "starter/shadow.yaml" %}
  {%- endif %}
  # Who the caller is: each has keys of its own. Clients must not be able to pose as another caller.
  scope: {% if let Caller::Shared = scope %}shared{% else %}[{{ scope }}]{% endif %}
  {%- if is_key_optional %}
  # A request without a key passes unprotected.
  missing_key: pass
  {%- endif %}
  {%- if let Some(max_body) = max_body %}
  # A longer request gets 413.
  max_request_body_bytes: {{ max_body }}
  {%- endif %}
  # How long a retry gets the stored response.
  record_ttl: {{ self::shown(*record_ttl) }}
  {%- if let Some(failed_ttl) = self.failed_ttl() %}
  # How long the retry of a failed request gets 424. After that, it runs again. Raise it with record_ttl.
  failed_ttl: {{ self::shown(failed_ttl.clone()) }}
  {%- endif %}
  {%- if is_inline %}
  # Responses stream. A client that disconnects cancels its request, and its retry gets 424.
  execution: inline
  {%- else %}
  # A request runs to its end even if its client gives up, so that the retry gets the response.
  # The response is buffered: a service that streams needs `inline`.
  execution: detached
  execute_timeout: {{ self::shown(self.execute_timeout()) }}
  {%- if let Some(limit) = self.respond_timeout() %}
  # After this time the client gets 504, which tells it to retry with the same key, and the request goes on.
  respond_timeout: {{ self::shown(limit.clone()) }}
  {%- endif %}
  {%- if waits_for_service %}
  # {{ crate::timeouts::WAIT_FOR_SERVICE_COMMENT }}
  wait_for_service: {{ self::shown(timeouts.wait_for_service()) }}
  {%- endif %}
  {%- endif %}
  # A retry waits while the first attempt is running.
  in_flight: wait
  wait_timeout: {{ self::shown(self.wait_timeout()) }}
  # After a crash of Envoy, `takeover` runs an unfinished request again, and `retain` answers 424.
  on_abandoned: {{ on_abandoned }}
  {%- if self.compares_values() %}
  # A retry may arrive on another port, and may write the same {% if has_grpc %}message, {% endif %}JSON, form or upload in another way.
  fingerprint: { authority: host, body: { as: value } }
  {%- else %}
  # A retry may arrive on another port.
  fingerprint: { authority: host }
  {%- endif %}
  {%- if !labels.words.is_empty() %}
  {{ labels|indent(2) }}
  {%- endif %}

# The first rule that matches applies.{% if !is_key_optional %} Its requests need an Idempotency-Key header.{% endif %}
rules:
{%- if has_grpc %}
# Health checks and reflection need no key. Exempt the methods that take a stream in the same way.
- name: grpc-tools
  match: { path: { regex: '/grpc\.(health|reflection)\.[A-Za-z0-9.]+/[A-Za-z]+' } }
  mode: "off"
{%- endif %}
{%- for (name, prefix) in self.rules() %}
- name: {{ name }}
  match: { methods: [POST, PATCH]{% if let Some(prefix) = prefix %}, path: { prefix: {{ prefix }} }{% endif %} }
  {%- if has_grpc %}
  # The key of a gRPC call is in its metadata.
  grpc: protect
  {%- endif %}
{%- endfor %}
{%- if !is_inline && !head.has_section() %}

{% include "starter/execute-cluster.yaml" %}
{%- endif %}

