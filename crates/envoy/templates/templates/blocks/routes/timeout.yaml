{%- match self %}
{%- when Self::Plain(timeout) -%}
timeout: {{ timeout }}
{%- when Self::BelowExecution(timeout) -%}
# Just below execute_timeout, so that the filter learns how an execution ended.
timeout: {{ timeout }}
{%- when Self::Waiting(timeout) -%}
# The service may take as long as a retry waits for it: wait_timeout.
timeout: {{ timeout }}
{%- endmatch %}
