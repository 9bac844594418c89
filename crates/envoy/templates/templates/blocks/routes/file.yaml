resources:
- "@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration
  name: {{ name }}
  virtual_hosts:
  {{ host|indent(2) }}
