{%- if envoy.is_empty() -%}
# Check this file with `idempotency validate`. `idempotency schema` describes every setting.
{%- else -%}
# After each change, run `idempotency protect`, and restart Envoy. `idempotency schema` describes every setting.
{%- endif %}
{%- if self.has_section() %}

{% if envoy.is_empty() -%}
# The options of `idempotency run`. Paths are relative to this file.
run:
{%- else -%}
# The options of `idempotency protect`. Paths are relative to this file.
envoy:
{%- endif %}
  {%- for setting in run.iter().chain(envoy.iter()) %}
  {%- if !setting.about.is_empty() %}
  # {{ setting.about }}
  {%- endif %}
  {{ setting.name }}: {{ setting.value }}
  {%- endfor %}
{%- endif %}
{%- if let Some(memory) = memory %}

store:
  {%- for note in memory.notes %}
  # {{ note }}
  {%- endfor %}
  shared_data: { max_records: {{ memory.size.max_records }}, max_bytes: {{ memory.size.max_bytes }} }
{%- endif %}
{%- if let Some(quotas) = quotas %}

store:
  # Quotas for each Envoy. They hold {{ quotas.capacity() }}, with responses of 1 KiB, also for a single caller.
  # Give Redis {{ quotas.redis_mebibytes() }} MiB for each Envoy, and more for restarts, after which it counts from zero.
  redis: { max_records: {{ quotas.max_records }}, max_bytes: {{ quotas.mebibytes }}MiB }
{%- endif %}
