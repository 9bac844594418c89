resources:
- "@type": type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig
  {{ filter|indent(2) }}
