{%- match self %}
{%- when Self::Nodes(nodes) -%}
{{ nodes }}
{%- when Self::Pipe(path) -%}
- endpoint:
    address:
      pipe: { path: {{ path }} }
{%- endmatch %}
