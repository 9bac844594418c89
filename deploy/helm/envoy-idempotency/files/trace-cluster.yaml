name: idempotency-trace
circuit_breakers:
  thresholds:
  - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
load_assignment:
  cluster_name: idempotency-trace
  endpoints:
  - lb_endpoints:
    - endpoint:
        address:
          envoy_internal_address: { server_listener_name: idempotency-trace }
