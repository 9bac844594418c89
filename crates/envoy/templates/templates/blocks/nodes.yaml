{%- for socket in sockets %}
{%- if !loop.first %}
{% endif -%}
- endpoint:
    address:
      {{ socket }}
{%- endfor %}
