resources:
- "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret
  name: certificate
  tls_certificate:
    certificate_chain: { filename: {{ Scalar::from_path(tls.chain) }} }
    private_key: { filename: {{ Scalar::from_path(tls.key) }} }
    # Envoy reads both again when a file is moved into this folder.
    watched_directory: { path: {{ Scalar::from_path(renewals) }} }
