# The listener and its connection manager.
- name: defaults
  different_if_detached: ["client: x-envoy-upstream-service-time:"]
  settings: {}
  requests:
  - shows: ["client: status 201", "service: body amount=1", "via_upstream route=payments"]
  - { protocol: HTTP/2, path: "/payments/7?fast=1" }
  - { headers: { x-reply: "500" }, shows: ["client: status 500"] }
  - { headers: { x-reply: hang-up }, shows: ["503 UC"] }
  - { headers: { x-forwarded-for: 10.0.0.1, x-forwarded-proto: https }, shows: ["service: x-forwarded-proto: https"] }
  - { method: GET, execution: inline }

- name: TLS with a client's certificate
  claims: [listener-filters]
  settings:
    listener:
      listener_filters: [{ name: tls, typed_config: { "@type": $EXT.filters.listener.tls_inspector.v3.TlsInspector } }]
    chain:
      filter_chain_match: { server_names: [shop.test] }
      transport_socket:
        name: tls
        typed_config:
          "@type": $EXT.transport_sockets.tls.v3.DownstreamTlsContext
          require_client_certificate: true
          common_tls_context:
            tls_certificates: [{ certificate_chain: { filename: $CERTIFICATE }, private_key: { filename: $KEY } }]
            validation_context: { trusted_ca: { filename: $CERTIFICATE } }
    manager: { forward_client_cert_details: SANITIZE_SET, set_current_client_cert_details: { dns: true } }
    host: { require_tls: ALL }
  requests:
  - { headers: { x-forwarded-client-cert: mine }, shows: ["DNS=shop.test", "service: x-forwarded-proto: https"], lacks: [mine] }

- name: require_tls behind a load balancer
  headers: { x-forwarded-proto: https }
  claims: [address]
  settings:
    host: { require_tls: ALL }
  requests:
  - shows: ["client: status 201"]
  - { headers: { x-forwarded-proto: http }, runs: 0, shows: ["client: status 301"] }

- name: PROXY protocol and network filters
  claims: [address, listener-filters]
  settings:
    listener:
      listener_filters: [{ name: proxy, typed_config: { "@type": $EXT.filters.listener.proxy_protocol.v3.ProxyProtocol } }]
    chain:
      filters:
      - name: limit
        typed_config: { "@type": $EXT.filters.network.connection_limit.v3.ConnectionLimit, stat_prefix: limit, max_connections: 100 }
      - name: rbac
        typed_config:
          "@type": $EXT.filters.network.rbac.v3.RBAC
          stat_prefix: rbac
          rules:
            policies:
              known: { permissions: [{ any: true }], principals: [{ remote_ip: { address_prefix: 127.0.0.77, prefix_len: 32 } }] }
    manager: { use_remote_address: true }
    route:
      request_headers_to_add: [{ header: { key: x-real-ip, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" } }]
  requests:
  - shows: ["service: x-real-ip: 127.0.0.77", "service: x-forwarded-for: 127.0.0.77"]

- name: an edge with internal clients
  claims: [address]
  settings:
    manager:
      use_remote_address: true
      append_x_forwarded_port: true
      internal_address_config: { cidr_ranges: [{ address_prefix: 127.0.1.0, prefix_len: 24 }] }
    table: { internal_only_headers: [x-staff] }
    routes:
    - name: internal
      match: { prefix: /payments, headers: [{ name: x-envoy-internal, present_match: true }] }
      route: { cluster: $NAME-other }
  requests:
  - source: 127.0.1.5
    headers: { x-staff: carol }
    shows: ["service: x-envoy-internal: true", "service: x-staff: carol", "route=internal", "service: x-forwarded-port"]
  - headers: { x-staff: mallory, x-envoy-internal: "true" }
    shows: ["service: x-envoy-external-address: 127.0.0.2", "route=payments"]
    lacks: [x-staff, x-envoy-internal]

- name: a trusted hop
  claims: [address]
  settings:
    manager: { use_remote_address: true, xff_num_trusted_hops: 1, skip_xff_append: true }
    route:
      request_headers_to_add:
      - { header: { key: x-real-ip, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }
  requests:
  - { headers: { x-forwarded-for: "192.0.2.1, 192.0.2.2", x-real-ip: mine }, shows: ["service: x-real-ip: 192.0.2.2"] }
  - { headers: { x-forwarded-for: "2001:db8::1" }, shows: ["service: x-real-ip: 2001:db8::1"] }

- name: the client's address from a header
  claims: [address]
  settings:
    manager:
      original_ip_detection_extensions:
      - name: header
        typed_config: { "@type": $EXT.http.original_ip_detection.custom_header.v3.CustomHeaderConfig, header_name: x-client-ip }
    route:
      request_headers_to_add: [{ header: { key: x-real-ip, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%" } }]
  requests:
  - { headers: { x-client-ip: 192.0.2.9 }, shows: ["service: x-real-ip: 192.0.2.9"] }
  - shows: ["service: x-real-ip: 127.0.0.2"]

- name: normalized paths and hosts
  settings:
    manager:
      normalize_path: true
      merge_slashes: true
      path_with_escaped_slashes_action: UNESCAPE_AND_FORWARD
      strip_any_host_port: true
      strip_trailing_host_dot: true
  claims: [port]
  requests:
  - { path: "/payments//a/../b%2Fc", host: "shop.test.:8443", shows: ["service: POST /payments/b/c at shop.test"], lacks: ["shop.test.", "test:8443"] }

- name: a host with another port
  claims: [port]
  settings:
    manager: { strip_matching_host_port: true }
    table:
      ignore_port_in_host_matching: true
      virtual_hosts:
      - { name: second, domains: [second.test], routes: [{ name: second, match: { prefix: / }, route: { cluster: $NAME-other } }] }
    routes: []
  requests:
  - { host: "second.test:1", shows: ["at second.test:1", "route=second"] }

- name: request IDs and names of the proxy
  claims: [server]
  settings:
    manager:
      generate_request_id: true
      preserve_external_request_id: true
      always_set_request_id_in_response: true
      via: 1.1 edge
      add_user_agent: true
      server_name: edge
      server_header_transformation: OVERWRITE
      scheme_header_transformation: { scheme_to_overwrite: https }
    route:
      request_headers_to_add: [{ header: { key: x-scheme, value: "%REQ(:SCHEME)%" } }]
  requests:
  - shows: ["client: server: edge", "client: via: 1.1 edge", "service: via: 1.1 edge", "service: user-agent: shop", "x-scheme: https"]

- name: no request ID
  claims: [tracing]
  settings:
    manager: { generate_request_id: false }
  requests:
  - lacks: [x-request-id]

- name: the service's own server header
  claims: [server]
  settings:
    manager: { server_header_transformation: PASS_THROUGH }
  requests:
  - shows: ["client: server: shop"]

- name: a server name for responses without one
  claims: [all]
  settings:
    manager: { server_name: edge, server_header_transformation: APPEND_IF_ABSENT }
    route: { response_headers_to_remove: [server] }
  requests:
  - shows: ["client: server: edge"]
  - { path: /payments/decoy, shows: ["client: server: shop"] }

- name: a scheme that differs from x-forwarded-proto
  claims: [all]
  settings:
    route:
      request_headers_to_add: [{ header: { key: x-scheme, value: "(%REQ(:SCHEME)%)" } }]
  requests:
  - { protocol: HTTP/2, headers: { x-forwarded-proto: https }, shows: ["x-scheme: (http)", "x-forwarded-proto: https"] }
  - { headers: { x-forwarded-proto: https }, shows: ["x-scheme: (https)"] }

- name: early changes of headers
  settings:
    manager:
      early_header_mutation_extensions:
      - name: early
        typed_config:
          "@type": $EXT.http.early_header_mutation.header_mutation.v3.HeaderMutation
          mutations: [{ remove: x-unwanted }, { append: { header: { key: x-early, value: "%PROTOCOL%" } } }]
  requests:
  - { protocol: HTTP/2, headers: { x-unwanted: "1" }, shows: ["service: x-early: HTTP/2"], lacks: [x-unwanted] }

- name: limits and timeouts of the listener
  settings:
    manager:
      codec_type: AUTO
      http2_protocol_options: { max_concurrent_streams: 10 }
      common_http_protocol_options: { idle_timeout: 600s, headers_with_underscores_action: DROP_HEADER }
      max_request_headers_kb: 80
      stream_error_on_invalid_http_message: true
      stream_idle_timeout: 600s
      request_timeout: 600s
      request_headers_timeout: 60s
      drain_timeout: 5s
      delayed_close_timeout: 1s
  requests:
  - { headers: { x_user: mallory }, lacks: [x_user] }
  - protocol: HTTP/2

- name: old clients
  claims: [all]
  settings:
    manager:
      http_protocol_options: { accept_http_10: true, default_host_for_http_10: old.test, allow_absolute_url: true, allow_custom_methods: true }
    cluster: { http2_protocol_options: {} }
  requests:
  - { protocol: HTTP/1.0, shows: ["at old.test"] }
  - { path: "http://far.test/payments", shows: ["POST /payments at far.test"] }
  - { method: REFUND, execution: inline, shows: ["service: REFUND /payments"] }

- name: trailers over HTTP/1.1
  claims: [all]
  settings:
    manager: { http_protocol_options: { enable_trailers: true } }
    cluster: { http_protocol_options: { enable_trailers: true } }
  requests:
  - shows: ["client: status 201"]
  - { trailers: { x-sum: "1" }, execution: inline, shows: ["service: trailer x-sum: 1"] }

- name: header names in proper case
  claims: [all]
  settings:
    manager: { http_protocol_options: { header_key_format: { proper_case_words: {} } } }
    cluster:
      http_protocol_options: { header_key_format: { proper_case_words: {} } }
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(raw) }] }] }
  requests:
  - { headers: { SOAPAction: pay }, shows: ["service: Soapaction: pay", "client: X-Receiptid: 7"] }

- name: local replies
  different_if_detached: ["client: x-envoy-upstream-service-time:"]
  settings:
    manager:
      local_reply_config:
        mappers:
        - filter: { response_flag_filter: { flags: [UC] } }
          status_code: 502
          headers_to_add: [{ header: { key: x-failed, value: upstream } }]
        body_format: { json_format: { error: "%LOCAL_REPLY_BODY%", status: "%RESPONSE_CODE%" } }
  requests:
  - shows: ["client: body paid"]
  - { headers: { x-reply: "404" }, shows: ["client: body paid"] }
  - { headers: { x-reply: hang-up }, shows: ["client: status 502", "client: x-failed: upstream"] }

- name: a WebSocket route
  claims: [all]
  settings:
    manager: { upgrade_configs: [{ upgrade_type: websocket, enabled: false }] }
    routes:
    - { name: socket, match: { prefix: /socket }, route: { cluster: $NAME-other, upgrade_configs: [{ upgrade_type: websocket }] } }
    action: { upgrade_configs: [{ upgrade_type: websocket, enabled: false }] }
    other_cluster:
      load_assignment: { endpoints!: [{ lb_endpoints: [{ endpoint: $ENDPOINT(raw) }] }] }
  requests:
  - shows: ["client: status 201"]
  - method: GET
    path: /socket
    body: ""
    headers: { connection: upgrade, upgrade: websocket }
    execution: inline
    shows: ["client: status 101"]

- name: routes from RDS
  claims: [all]
  vouch_for: [discovered]
  settings:
    table: null
    manager:
      rds: { route_config_name: discovered, config_source: { path_config_source: { path: $FOLDER/$NAME.json } } }
    discovered:
    - "@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration
      name: discovered
      virtual_hosts:
      - name: shop
        domains: ["*"]
        routes: [{ name: discovered, match: { prefix: /payments }, route: { cluster: $NAME, prefix_rewrite: /v2 } }]
  requests:
  - shows: ["route=discovered", "POST /v2"]

- name: scoped routes
  claims: [all]
  vouch_for: [scoped_routes]
  settings:
    table: null
    manager:
      scoped_routes:
        name: $NAME
        scope_key_builder: { fragments: [{ header_value_extractor: { name: x-region, element_separator: ",", index: 0 } }] }
        scoped_route_configurations_list:
          scoped_route_configurations:
          - name: east
            key: { fragments: [{ string_key: east }] }
            route_configuration:
              virtual_hosts: [{ name: east, domains: ["*"], routes: [{ name: east, match: { prefix: / }, route: { cluster: $NAME } }] }]
          - name: west
            key: { fragments: [{ string_key: west }] }
            route_configuration:
              virtual_hosts: [{ name: west, domains: ["*"], routes: [{ name: west, match: { prefix: / }, route: { cluster: $NAME-other } }] }]
  requests:
  - { headers: { x-region: east }, shows: ["runs on a"] }
  - { headers: { x-region: west }, shows: ["runs on b"] }
