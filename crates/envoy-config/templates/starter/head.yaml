# Check this file with `idempotency validate`. `idempotency schema` describes every setting.
{%- if !run.is_empty() %}

# The options of `idempotency run`. Paths are relative to this file.
run:
  {%- for setting in run %}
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
