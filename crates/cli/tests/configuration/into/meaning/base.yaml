# The parts of a listener, into which the `settings` of a case merge. testkit's differential/case.rs has a case's other fields.
#
# $NAME is the listener's name, and $FOLDER a temporary folder. $CERTIFICATE and $KEY are files for shop.test.
# $ENDPOINT(a), $ADDRESS(a) and $PORT(a) lead to a server of testkit's differential/services.rs.
listener: { name: $NAME }
chain: { filters: [] }
manager:
  "@type": $EXT.filters.network.http_connection_manager.v3.HttpConnectionManager
  stat_prefix: $NAME
  access_log:
  - name: access
    typed_config:
      "@type": $EXT.access_loggers.file.v3.FileAccessLog
      path: $FOLDER/access.log
      log_format:
        text_format_source:
          inline_string: >
            %REQ(x-probe)% %REQ(:METHOD)% %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS%
            route=%ROUTE_NAME% %UPSTREAM_CLUSTER% %UPSTREAM_HOST%
  # Because of %PROTOCOL%, each listener that a request passes writes a line here. That shows whether it was detached.
  - name: listeners
    typed_config:
      "@type": $EXT.access_loggers.file.v3.FileAccessLog
      path: $FOLDER/listeners.log
      log_format: { text_format_source: { inline_string: "%REQ(x-probe)% %PROTOCOL%\n" } }
# The HTTP filters in front of the router.
filters: []
router: { "@type": $HTTP.router.v3.Router }
# Its virtual hosts follow `host`.
table: { virtual_hosts: [] }
host: { name: shop, domains: ["*"] }
# The routes in front of `route`. A forged route ID names the first one.
routes:
- { name: decoy, match: { safe_regex: { regex: /payments/decoy } }, route: { cluster: $NAME-other } }
route: { name: payments, match: { prefix: / } }
action: { cluster: $NAME }
cluster:
  name: $NAME
  load_assignment: { cluster_name: $NAME, endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(a) }] }] }
other_cluster:
  name: $NAME-other
  load_assignment: { cluster_name: $NAME-other, endpoints: [{ lb_endpoints: [{ endpoint: $ENDPOINT(b) }] }] }
