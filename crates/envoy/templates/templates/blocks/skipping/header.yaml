single_predicate:
  input: { name: header, typed_config: { "@type": type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: {{ header }} } }
  value_match: { {{ value_match }} }
