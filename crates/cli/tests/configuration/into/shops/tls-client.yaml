# The tests' clients have no TLS, so they reach storefront.yaml through this listener and cluster.
listener:
  name: ingress
  filter_chains:
  - filters:
    - name: envoy.filters.network.tcp_proxy
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
        stat_prefix: tls_client
        cluster: tls_client
cluster:
  name: tls_client
  load_assignment: { cluster_name: tls_client }
  # No other hop has this address.
  upstream_bind_config:
    source_address: { address: 127.0.0.7, port_value: 0 }
