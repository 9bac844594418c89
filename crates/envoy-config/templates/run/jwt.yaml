name: envoy.filters.http.jwt_authn
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
  providers:
    callers:
      issuer: {{ Scalar::json(issuer) }}
      audiences: [ {{ Scalar::json(audience) }} ]
      {%- match keys %}
      {%- when Keys::File(path) %}
      local_jwks: { filename: {{ Scalar::from_path(path) }} }
      {%- when Keys::Server { url, .. } %}
      remote_jwks:
        http_uri: { uri: {{ Scalar::json(url) }}, cluster: {{ KEY_CLUSTER }}, timeout: 5s }
        cache_duration: 60s
        async_fetch: {}
      {%- endmatch %}
      # Not from the query, which the service may not read.
      from_headers: [ { name: authorization, value_prefix: "Bearer " }, { name: authorization, value_prefix: "bearer " } ]
      forward: true
      # The default would accept a token for a minute after its end, and 0 means the default.
      clock_skew_seconds: 1
      jwt_cache_config: {}
      payload_in_metadata: {{ Scalar::json(metadata_key) }}
      failed_status_in_metadata: idempotency-failure
  # This filter refuses nothing. The next one knows which spellings of a path it covers, and refuses those without a claim.
  rules:
  - match: { prefix: /, headers: [ { name: ":method", string_match: { safe_regex: { regex: "{{ SAFE_METHODS.join("|") }}" } } } ] }
  - match: { prefix: / }
    requires: { allow_missing_or_failed: {} }
