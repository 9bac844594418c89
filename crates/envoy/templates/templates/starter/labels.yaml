# Details that a record keeps until its request has completed, so that you can tell which request has failed.
labels: [{{ self.names().join(", ") }}]
{%- if suggests_caller %}
# `idempotency settle` can only resolve records that were stored with the label `caller`. To add that label, use
# the next line instead. Don't add it if the header in `scope` is a secret such as an API key, because labels are
# readable in the store.
# labels: [{{ self.names().join(", ") }}, caller]
{%- endif %}
