--- # file
# The routes of both listeners in envoy/detached-rds.yaml. Envoy reads them again when a new file is moved over this one.
resources:
- "@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration
  name: payments
  virtual_hosts:
  {{virtual_hosts}}
