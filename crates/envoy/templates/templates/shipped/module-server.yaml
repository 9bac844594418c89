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
