# The least that an Envoy (1.36 or newer) needs to protect POST /payments of a service on port 3000.
#
# It gives less than the other files here. A client that times out cancels its request, and its retry gets 424. The records, of 1.5 new
# keys per second, are in this Envoy's memory: a restart forgets them, and retries then run again. docs/deploy/envoy.md mends both.

static_resources:
  listeners:
  - name: ingress
    traffic_direction: INBOUND
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    # Above the largest request body, which is 1 MiB by default.
    per_connection_buffer_limit_bytes: 2097152
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          # Another spelling of a path must not lead to another route.
          normalize_path: true
          merge_slashes: true
          path_with_escaped_slashes_action: UNESCAPE_AND_REDIRECT
          # Removes the x-envoy-* headers with which clients can ask for retries.
          use_remote_address: true
          stream_idle_timeout: 20s
          http_filters:
          # Your authentication goes here. Without it, a client can send any x-account-id. Remove the next line after a trial.
          # validate --allow scope-forgeable
          - name: idempotency
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm
              config:
                name: idempotency
                failure_policy: FAIL_RELOAD
                allow_on_headers_stop_iteration: true
                vm_config:
                  vm_id: idempotency
                  runtime: envoy.wasm.runtime.v8
                  code: { local: { filename: dist/idempotency.wasm } }
                configuration:
                  "@type": type.googleapis.com/google.protobuf.StringValue
                  value: |
                    { "store": { "shared_data": { "max_records": 131072, "max_bytes": 134217728 } },
                      "rules": [ { "name": "payments", "match": { "path": { "prefix": "/payments" } },
                                   "scope": [ { "header": "x-account-id" } ],
                                   "in_flight": "wait", "on_abandoned": "retain" } ] }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            virtual_hosts:
            - name: payments
              domains: ["*"]
              routes:
              - match: { prefix: / }
                route: { cluster: payments, timeout: 15s }

  clusters:
  - name: payments
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        # Envoy must close an idle connection before the service does.
        common_http_protocol_options: { idle_timeout: 1s }
        explicit_http_config: { http_protocol_options: {} }
    load_assignment:
      cluster_name: payments
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 3000 }
