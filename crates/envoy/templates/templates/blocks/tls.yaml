transport_socket:
  name: envoy.transport_sockets.tls
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
    {%- if let Some(server_name) = server_name %}
    sni: {{ server_name }}
    {%- endif %}
    common_tls_context:
      {%- if allows_any_key %}
      tls_params:
        tls_minimum_protocol_version: TLSv1_2
        tls_maximum_protocol_version: TLSv1_3
        # Under TLS 1.2, the curve of the server's key must be among these.
        ecdh_curves: [X25519, P-256, P-384, P-521]
        signature_algorithms: [ecdsa_secp256r1_sha256, rsa_pss_rsae_sha256, rsa_pkcs1_sha256, ecdsa_secp384r1_sha384, rsa_pss_rsae_sha384,
          rsa_pkcs1_sha384, ecdsa_secp521r1_sha512, rsa_pss_rsae_sha512, rsa_pkcs1_sha512, ed25519, rsa_pkcs1_sha1]
      {%- else %}
      tls_params: { tls_minimum_protocol_version: TLSv1_2, tls_maximum_protocol_version: TLSv1_3 }
      {%- endif %}
      {%- if peer.is_store() && client.is_none() %}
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
        trusted_ca: { filename: {{ ca_file }} }
        {%- if !peer.is_store() %}
        # Without this, Envoy accepts any certificate of the CA.
        {%- endif %}
        match_typed_subject_alt_names:
        {%- for name in names %}
        - { san_type: {{ name.name_type() }}, matcher: { exact: {{ name.host() }} } }
        {%- endfor %}
