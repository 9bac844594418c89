{%- match self %}
{%- when Self::Plain(timeout) -%}
timeout: {{ timeout }}
{%- when Self::BelowExecution(timeout) -%}
# Just below execute_timeout, so that the filter learns how an execution ended.
timeout: {{ timeout }}
{%- when Self::Waiting(timeout) -%}
# The service may take as long as a retry waits for it: wait_timeout.
timeout: {{ timeout }}
{%- when Self::UntilResponse { timeout, idle } -%}
# The time limit ends when the response begins, so that a response may stream. Without retry_on, nothing is sent twice.
timeout: 0s
retry_policy: { num_retries: 0, per_try_timeout: {{ timeout }} }
idle_timeout: {{ idle }}
{%- when Self::WithIdle { timeout, idle } -%}
timeout: {{ timeout }}
idle_timeout: {{ idle }}
{%- endmatch %}
