# Before a stop, the runtime key `stopping` refuses new requests on open connections, so that none gets a claim.
name: envoy.filters.http.fault
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault
  abort: { http_status: 503, percentage: { numerator: 0 } }
  abort_percent_runtime: stopping
