# Stored until a request has completed, so that you can tell which one has failed.
labels: [{{ self.names().join(", ") }}]
{%- if suggests_caller %}
# `settle` can only resolve records that were stored with the label `caller`. Labels are readable in the store,
# so use the next line instead only if the scope's header isn't a secret. An API key is one.
# labels: [{{ self.names().join(", ") }}, caller]
{%- endif %}
