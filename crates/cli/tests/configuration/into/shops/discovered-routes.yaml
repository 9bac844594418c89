# What RDS gives to discovering.yaml.
resources:
- "@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration
  name: shop
  virtual_hosts:
  - name: shop
    domains: ["*"]
    routes:
    - match: { prefix: / }
      route: { cluster: shop }
      request_headers_to_add:
      - header: { key: x-user, value: "%DYNAMIC_METADATA(login:user)%" }
        append_action: OVERWRITE_IF_EXISTS_OR_ADD
