name: idempotency
typed_config:
  "@type": type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher
  xds_matcher:
    {{ list|indent(4) }}
  extension_config:
    {{ filter|indent(4) }}
