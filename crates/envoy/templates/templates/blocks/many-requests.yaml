circuit_breakers:
  thresholds:
  - { max_connections: 100000, max_pending_requests: 100000, max_requests: 100000 }
