action:
  name: run
  typed_config:
    "@type": type.googleapis.com/envoy.extensions.filters.http.composite.v3.ExecuteFilterAction
    typed_config:
      name: gated
      {{ typed_config|indent(6) }}
