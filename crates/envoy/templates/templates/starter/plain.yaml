{{ head }}

defaults:
  {%- if head.is_shadow %}
  {% include "starter/shadow.yaml" %}
  {%- endif %}
  {%- if let Some(namespace) = head.namespace %}
  {% include "starter/namespace.yaml" %}
  {%- endif %}
  # How the filter recognizes the caller. Each caller has its own keys. Clients must not be able to forge this value,
  # or they could get another caller's responses. It must also stay the same for a retry, or the retry runs again.
  scope: {% if let Caller::Shared = scope %}shared{% else %}[{{ scope }}]{% endif %}
  {%- if is_key_optional %}
  # A request without a key is forwarded to your service without protection.
  missing_key: pass
  {%- endif %}
  {%- if let Some(max_body) = max_body %}
  # A request with a larger body gets 413.
  max_request_body_bytes: {{ max_body }}
  {%- endif %}
  # How long a response is stored for retries. After this time, a request with the same key runs again.
  # So make it longer than any client keeps retrying.
  record_ttl: {{ self::shown(*record_ttl) }}
  # How long a failed request stays blocked, which means that its retries get 424. After this time, a retry runs again.
  # If you raise record_ttl, keep this setting at least as long.
  failed_ttl: {{ self::shown(self.failed_ttl()) }}
  {%- if is_inline %}
  # With `inline`, the client gets the response as it arrives, so your service can stream. But if the client
  # disconnects, Envoy cancels the request, and the retry gets 424.
  execution: inline
  {%- else %}
  # With `detached`, a request runs to its end even if the client disconnects, so that the retry gets the response.
  # The filter buffers the whole response, so use `inline` instead if your service streams its responses.
  execution: detached
  # How long a request may run. Set this well above your slowest request, because a request that takes longer is
  # cut off, and its retries get 424.
  execute_timeout: {{ self::shown(self.execute_timeout()) }}
  {%- if let Some(limit) = self.respond_timeout() %}
  # After this time, the client gets 504, which tells it to retry with the same key. The request keeps running.
  respond_timeout: {{ self::shown(limit.clone()) }}
  {%- endif %}
  {%- if waits_for_service %}
  # {{ crate::timeouts::WAIT_FOR_SERVICE_COMMENT }}
  wait_for_service: {{ self::shown(self.limits().wait_for_service()) }}
  {%- endif %}
  {%- endif %}
  # If the first attempt is still running, a retry waits for its response. After wait_timeout, the retry gets 409.
  in_flight: wait
  wait_timeout: {{ self::shown(self.wait_timeout()) }}
  # What happens to a retry if Envoy crashed during the first attempt. With `retain`, the retry gets 424.
  # With `takeover`, the retry runs, although your service may already have processed the first attempt.
  on_abandoned: {{ on_abandoned }}
  {% include "starter/port.yaml" %}
  {%- if compares_values %}
  # A retry may encode the same {% if has_grpc %}gRPC message, {% endif %}JSON, form or upload differently.
  {%- if head.has_records_of_flags %}
  # `previous` fits the records that `run` has stored without this file. You can remove it once they have expired.
  {%- endif %}
  {%- if !head.routing_headers.is_empty() %}
  {% include "starter/routing-headers.yaml" %}
  {%- endif %}
  fingerprint: { authority: {{ head.authority() }}{% if let Some(headers) = head.fingerprint_headers() %}, {{ headers }}{% endif %}, body: { as: value }{% if head.has_records_of_flags %}, previous: [{ authority: host }]{% endif %} }
  {%- else %}
  fingerprint: { authority: {{ head.authority() }} }
  {%- endif %}
  {%- if !labels.words.is_empty() %}
  {{ labels|indent(2) }}
  {%- endif %}

# The filter uses the first rule that matches a request.{% if !is_key_optional %} A protected POST or PATCH needs an Idempotency-Key header.{% endif %}
rules:
{%- if has_grpc %}
# This rule turns the filter off for health checks and reflection, so that they need no key.
# Add a similar rule for each method to which the client sends a stream, because the filter refuses such calls.
- name: grpc-tools
  match: { path: { regex: '/grpc\.(health|reflection)\.[A-Za-z0-9.]+/[A-Za-z]+' } }
  mode: "off"
{%- endif %}
{%- for (name, path) in self.rules() %}
- name: "{{ name }}"
  match: { methods: [POST, PATCH]{% if let Some(path) = path %}, path: { {{ path }} }{% endif %} }
  {%- if has_grpc %}
  # Protect gRPC calls too. A call sends its key in the metadata, as idempotency-key.
  grpc: protect
  {%- endif %}
# A PUT or DELETE is protected if it has a key, and is forwarded as it is otherwise.
- name: "{{ name }}{{ crate::starter::TWIN_SUFFIX }}"
  match: { methods: [PUT, DELETE]{% if let Some(path) = path %}, path: { {{ path }} }{% endif %} }
  {%- if !is_key_optional %}
  missing_key: pass
  {%- endif %}
  {%- if let Caller::Jwt(_) = scope %}
  require_caller: false
  {%- endif %}
{%- endfor %}
{%- if !is_inline && !head.has_section() && head.key_prefix.is_none() %}

{% include "starter/execute-cluster.yaml" %}
{%- endif %}

