code:
  {%- match code %}
  {%- when Code::File(path) %}
  local: { filename: {{ path }} }
  {%- when Code::Http %}
  remote:
    http_uri:
      uri: http://artifacts.example.com/envoy-idempotency/VERSION/idempotency.wasm
      cluster: artifacts
      timeout: 10s
    # The digest of the file. Envoy accepts no other module.
    sha256: "0000000000000000000000000000000000000000000000000000000000000000"
    # The listener opens after the last retry.
    retry_policy:
      num_retries: 5
      retry_back_off: { base_interval: 1s, max_interval: 10s }
  {%- when Code::IstioImage %}
  # The Istio agent extracts the module from the image, verifies it, and gives Envoy a file.
  remote:
    http_uri:
      uri: oci://REGISTRY/envoy-idempotency:VERSION
      timeout: 30s
      # Required by the schema, but not used.
      cluster: _
    # The digest of the image, not of the module. The push prints it.
    sha256: "0000000000000000000000000000000000000000000000000000000000000000"
  {%- endmatch %}
{%- if !environment.is_empty() %}
environment_variables: { host_env_keys: [{{ environment|join(", ") }}] }
{%- endif %}
