transport_socket:
  name: envoy.transport_sockets.tls
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
    {%- if let Some(server_name) = server_name %}
    sni: {{ server_name }}
    {%- endif %}
    common_tls_context:
      {%- if allows_tls_1_3 %}
      tls_params: { tls_minimum_protocol_version: TLSv1_2, tls_maximum_protocol_version: TLSv1_3 }
      {%- else %}
      tls_params: { tls_minimum_protocol_version: TLSv1_2 }
      # For a client certificate (`tls-auth-clients yes`, Redis's default) add:
      #   tls_certificates: [ { certificate_chain: { filename: ... }, private_key: { filename: ... } } ]
      {%- endif %}
      {%- if let Some(client) = client %}
      tls_certificates: [ { certificate_chain: { filename: {{ client.chain }} }, private_key: { filename: {{ client.key }} } } ]
      {%- endif %}
      validation_context:
        {%- if peer.is_store() %}
        # Debian's public CAs. For a private CA, use its file.
        {%- endif %}
        trusted_ca: { filename: {{ authorities }} }
        {%- if !peer.is_store() %}
        # Without this, Envoy accepts any certificate of the CA.
        {%- endif %}
        match_typed_subject_alt_names:
        {%- for name in names %}
        - { san_type: {{ name.name_type() }}, matcher: { exact: {{ name.host() }} } }
        {%- endfor %}
