# The filter of envoy/ecds.yaml. To change it, write the new version beside this file, check it, and `mv` it over this one.
# If Envoy rejects it, the old version stays active.
resources:
- "@type": type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig
  name: idempotency
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
    config:
      name: idempotency
      root_id: idempotency
      # Required: the filter holds the request's head while it reads the body. Without it, covered requests
      # fail after body_timeout.
      allow_on_headers_stop_iteration: true
      # After a crash the worker gets a new VM. Never use FAIL_OPEN: requests would run unprotected.
      failure_policy: FAIL_RELOAD
      vm_config:
        # A VM that no other plugin shares and can crash. The embedded store belongs to this id.
        vm_id: idempotency
        runtime: envoy.wasm.runtime.v8
        code:
          local: { filename: dist/idempotency.wasm }
      configuration:
        "@type": type.googleapis.com/google.protobuf.StringValue
        # docs/reference/settings.md describes every field; `idempotency validate` checks them.
        value: |
          {
            "store": {
              "shared_data": { "max_records": 1152000, "max_bytes": 1751121920, "when_full": "reject" }
            },
            "execute_cluster": "idempotency-execute",
            "defaults": {
              "scope": [ { "header": "x-account-id" } ],
              "execution": "detached",
              "respond_timeout": "30s",
              "execute_timeout": "2m",
              "in_flight": "wait",
              "wait_timeout": "30s",
              "on_abandoned": "retain",
              "lock_ttl": "60s",
              "record_ttl": "24h",
              "trust_route_retries": true
            },
            "rules": [
              {
                "name": "atomic",
                "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/atomic/" } },
                "on_failure": "release"
              },
              {
                "name": "payments",
                "match": { "methods": ["POST", "PATCH"], "path": { "prefix": "/" } },
                "on_failure": "retain"
              }
            ]
          }
        # execution: a request runs to its end even if its client gives up, so that the retry gets the response.
        # on_abandoned: a request that was running at a crash doesn't run again, if the store still has its record.
        # max_records / record_ttl is 10 new keys per second. The store grows up to max_bytes.
        # The first matching rule applies. `atomic`: handlers that roll back when they fail, so a failed request may
        # run again. `payments`: all others; after an error the outcome is unknown, so they don't run again.
        # trust_route_retries is true because the retry_policy below is safe. Change them together.
        # validate --allow on_failure@rule/atomic
