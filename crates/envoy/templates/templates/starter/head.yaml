{%- if key_prefix.is_some() -%}
# For a description of every setting, run `idempotency schema`.
{%- else if envoy.is_empty() -%}
# To check this file, run `idempotency validate`. For a description of every setting, run `idempotency schema`.
{%- else -%}
# After each change to this file, run `idempotency protect`.
# For a description of every setting, run `idempotency schema`.
{%- endif %}
{%- if self.has_section() %}

{% if envoy.is_empty() -%}
# The options of `idempotency run`. File paths are relative to the folder of this file.
run:
{%- else -%}
# The options of `idempotency protect`. File paths are relative to the folder of this file.
envoy:
{%- endif %}
  {%- for setting in run.iter().chain(envoy.iter()) %}
  {%- for comment in setting.about.lines() %}
  # {{ comment }}
  {%- endfor %}
  {{ setting.name }}: {{ setting.value }}
  {%- endfor %}
{%- endif %}
{%- if let Some(memory) = memory %}

store:
  {%- for note in memory.notes %}
  {%- for comment in note.lines() %}
  # {{ comment }}
  {%- endfor %}
  {%- endfor %}
  shared_data: { max_records: {{ memory.size.max_records }}, max_bytes: {{ memory.size.max_bytes }} }
{%- endif %}
{%- if let Some(quotas) = quotas %}

store:
  # These quotas limit what each Envoy may store. When a quota is used up, new payments are refused or get no replay.
  # They are enough for {{ quotas.capacity() }} with responses of 1 KiB, even if one caller sends all the keys.
  # Give Redis {{ quotas.redis_mebibytes() }} MiB of memory for each Envoy. Add more for restarts, because a restarted Envoy counts
  # from zero while its old records are still in Redis.
  {%- if let Some(key_prefix) = key_prefix %}
  {% include "starter/key-prefix.yaml" %}
  {%- endif %}
  redis: { {% if let Some(key_prefix) = key_prefix %}key_prefix: {{ Scalar::json(key_prefix) }}, {% endif %}max_records: {{ quotas.max_records }}, max_bytes: {{ quotas.mebibytes }}MiB }
{%- else if let Some(key_prefix) = key_prefix %}

store:
  {% include "starter/key-prefix.yaml" %}
  redis: { key_prefix: {{ Scalar::json(key_prefix) }} }
{%- endif %}
