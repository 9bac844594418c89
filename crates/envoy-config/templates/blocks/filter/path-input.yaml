input:
  name: path
  typed_config:
    "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput
    header_name: ":path"
