# After an update of the listeners, open connections may name a route that is gone. Their requests don't run.
{%- if is_native %}
filter:
  and_filter:
    filters:
    - response_flag_filter: { flags: [NR] }
    - header_filter: { header: { name: {{ ROUTE_ID_HEADER }} } }
{%- else %}
filter: { response_flag_filter: { flags: [NR] } }
{%- endif %}
status_code: 503
