# A team's files before any edit. `$HTTP` and the like are replaced by edit.rs.
envoy:
  static_resources:
    listeners:
    - name: ingress
      address: { socket_address: { address: 127.0.0.1, port_value: 10000 } }
      filter_chains:
      - filters:
        - name: http
          typed_config:
            "@type": $NETWORK.http_connection_manager.v3.HttpConnectionManager
            stat_prefix: shop
            normalize_path: true
            route_config:
              virtual_hosts:
              - name: all
                domains: ["*"]
                routes: [{ match: { prefix: / }, route: { cluster: shop } }]
            http_filters:
            - { name: router, typed_config: { "@type": $HTTP.router.v3.Router } }

rules:
  store: { redis: { cluster: redis-link, timeout: 10s } }
  execute_cluster: idempotency-execute
  defaults: { scope: [{ header: x-account-id }], execution: detached, execute_timeout: 2m }
  rules:
  - { name: payments, match: { path: { prefix: /payments } } }
  - { name: shops, match: { path: { regex: "/shops/[a-z ]+/pay" } } }

# The `typed_config` of the first filter.
authentication:
  jwt:
    "@type": $HTTP.jwt_authn.v3.JwtAuthentication
    providers:
      login:
        issuer: issuer
        claim_to_headers: [{ header_name: x-account-id, claim_name: sub }]
        local_jwks: { inline_string: $KEYS }
    rules: [{ match: { prefix: / }, requires: { provider_name: login } }]
  http:
    "@type": $HTTP.ext_authz.v3.ExtAuthz
    http_service:
      server_uri: { uri: "http://authorizer", cluster: authorizer, timeout: 20s }
      authorization_response: { allowed_upstream_headers: { patterns: [{ exact: x-account-id }] } }
  grpc:
    "@type": $HTTP.ext_authz.v3.ExtAuthz
    grpc_service: { envoy_grpc: { cluster_name: authorizer }, timeout: 20s }
