typed_extension_protocol_options:
  envoy.filters.network.redis_proxy:
    "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProtocolOptions
    {%- if let Some(user) = user %}
    auth_username: { inline_string: {{ user }} }
    {%- endif %}
    {%- match password %}
    {%- when Password::Variable(name) %}
    auth_password: { environment_variable: {{ name }} }
    {%- when Password::File(path) %}
    auth_password: { filename: {{ path }} }
    {%- endmatch %}
