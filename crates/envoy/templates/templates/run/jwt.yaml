name: envoy.filters.http.jwt_authn
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication
  providers:
    callers:
      issuer: {{ Scalar::json(issuer) }}
      audiences: [ {% for audience in audiences %}{{ Scalar::json(audience) }}{% if !loop.last %}, {% endif %}{% endfor %} ]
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
      # 0 would mean a minute.
      clock_skew_seconds: {{ clock_skew.as_secs().max(1) }}
      jwt_cache_config: {}
      payload_in_metadata: {% if clients.is_empty() %}{{ Scalar::json(metadata_key) }}{% else %}{{ UNCHECKED }}{% endif %}
      failed_status_in_metadata: idempotency-failure
  # This filter refuses nothing. The next one knows which spellings of a path it covers, and refuses those without a claim.
  rules:
  - match: { prefix: /, headers: [ { name: ":method", string_match: { safe_regex: { regex: "{{ SAFE_METHODS.join("|") }}" } } } ] }
  - match: { prefix: / }
    requires: { allow_missing_or_failed: {} }
