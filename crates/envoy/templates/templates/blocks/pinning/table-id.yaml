{%- match self %}
{%- when Self::Write(id) -%}
name: idempotency_table
# Tells the execution listener by which routes the filters in front have judged the request.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations:
    request_mutations:
    - remove: {{ ROUTE_ID_HEADER }}
    - append: { header: { key: {{ ROUTE_ID_HEADER }}, value: {{ id }} } }
{%- when Self::Require(id) -%}
name: idempotency_table_check
# After an update of the listeners, open connections still have the old routes. Their requests don't run.
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault
  abort: { http_status: 503, percentage: { numerator: 100 } }
  # The runtime's settings for your own faults must not switch this off.
  abort_percent_runtime: idempotency.table_check.percent
  abort_http_status_runtime: idempotency.table_check.status
  max_active_faults_runtime: idempotency.table_check.max_active
  headers:
  - name: {{ ROUTE_ID_HEADER }}
    string_match: { exact: {{ id }} }
    invert_match: true
    treat_missing_header_as_empty: true
{%- when Self::Remove -%}
name: idempotency_table_end
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation
  mutations: { request_mutations: [{ remove: {{ ROUTE_ID_HEADER }} }] }
{%- endmatch %}
