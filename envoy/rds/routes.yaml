# The routes of both listeners in envoy/detached-rds.yaml. Envoy reads them again when a new file is moved over this one.
resources:
- "@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration
  name: payments
  virtual_hosts:
  - name: payments
    domains: ["*"]
    routes:
    - match: { prefix: "/" }
      # A route can choose its rule, or turn the filter off. Behind other filters, see "A changed route" in docs/reference/limits.md.
      #   metadata: { filter_metadata: { idempotency: { rule: payments } } }      or { off: true }
      route:
        cluster: payments
        # Just below execute_timeout, so that the filter learns how an execution ended.
        timeout: 119.9s
        retry_policy:
          # The filter cannot see Envoy's own retries. These conditions only resend requests that never reached
          # the service. Don't add 5xx, reset, per_try_timeout or hedging.
          retry_on: connect-failure,refused-stream,reset-before-request
          num_retries: 1
