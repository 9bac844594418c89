--- # about
# envoy/embedded.yaml with the module fetched over HTTP: a static Envoy (1.36 or newer) that needs no module on its disk.
#
# Put the module where the cluster `artifacts` finds it, and its digest below:
#
#   make build && sha256sum dist/idempotency.wasm
#
# Envoy fetches it at its start, before the listener opens. If that fails or the digest differs, Envoy refuses every request,
# whether a rule covers it or not, unless failure_policy is FAIL_OPEN. docs/howto/recipes.md describes monitoring
# and recovery.
--- # code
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
--- # more_clusters
# The server of the module. For https, add a transport_socket as in envoy/redis-tls.yaml.
- name: artifacts
  type: STRICT_DNS
  connect_timeout: 2s
  load_assignment:
    cluster_name: artifacts
    endpoints:
    - lb_endpoints:
      - endpoint:
          address:
            socket_address: { address: artifacts.example.com, port_value: 80 }
