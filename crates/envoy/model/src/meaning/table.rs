//! The table of Envoy's settings, with what each one needs in order to keep its meaning.
//!
//! A setting that the table doesn't name counts as unknown. Mark a setting as kept only together
//! with a case that proves it in the differential test, `crates/cli/tests/configuration/into/meaning/`.
//!
//! A message that can choose a route, a cluster or a host has its fields named here, so that a
//! field of a newer Envoy is unknown.

use envoy_yaml::spells_field;

use self::Class::{Apart, ConfigIn, Inside, Kept, Needs, NeedsBehind, TypeIn, ValueIn};
use self::Source::{ClientAddress, Connection, EarlierState, Router};

/// What a setting reads or steers, besides the request and the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The client's IP address, and whether Envoy takes the client for internal.
    ClientAddress,
    /// Anything else of the client's connection or stream: its port, protocol, certificate or span.
    Connection,
    /// The dynamic metadata and the filter state of the filters in front.
    EarlierState,
    /// The router that forwards the request, and what it knows of the upstream host.
    Router,
}

/// What the table says of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// It keeps its meaning, unless something in its value doesn't.
    Kept,
    /// Its value doesn't act on the way to the service, or is checked at a place of its own.
    Apart,
    /// It keeps its meaning only if the listener that has it also has this source.
    Needs(Source),
    /// It keeps its meaning only if the execution listener has this source.
    NeedsBehind(Source),
    /// The fields of its value, or of each of its items, are looked up at this place.
    Inside(ApiMessage),
    /// Its value is looked up at this place.
    ValueIn(ApiMessage),
    /// The type of the extension in its value, or in each of its items, is looked up at this place.
    TypeIn(ApiMessage),
    /// It is an extension, and the fields of its `typed_config` are looked up at this place.
    ConfigIn(ApiMessage),
}

/// Where a name stands. Most places are messages of Envoy's API, whose names are fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiMessage {
    ListenerFilter,
    NetworkFilter,
    Manager,
    Http1Options,
    HeaderKeyFormat,
    Upgrade,
    EarlyMutation,
    Tracer,
    /// The packages of the HTTP filters in front of the idempotency filter.
    FilterInFront,
    /// The packages of those behind it, also in the router and in a cluster.
    FilterBehind,
    GrpcStats,
    RouterSettings,
    RouteTable,
    VirtualHost,
    Route,
    DirectResponse,
    Action,
    WeightedClusters,
    WeightedCluster,
    RetryPolicy,
    /// The types of the extensions that choose the host of a retry.
    RetryChoice,
    RetryChoiceSettings,
    HashPolicy,
    /// The header or the query parameter of a hash.
    HashInput,
    HashCookie,
    Cluster,
    ClusterType,
    LbPolicy,
    /// The types of the extensions in `load_balancing_policy`.
    BalancerType,
    /// The fields of all load balancers, whose messages share most of them.
    Balancer,
    SocketMatch,
    TransportSocket,
    ProtocolOptions,
    Protocols,
    /// The fields of an access log's `filter`.
    LogFilter,
    /// The commands of format strings.
    Command,
    /// The methods that a Lua script calls.
    LuaMethod,
    /// The attributes in a CEL expression.
    Attribute,
    /// Fields that count at any depth of any setting.
    AnyField,
    /// Types of extensions that count at any depth of any setting.
    AnyType,
    /// Texts that count in any string: the names of metadata and of filter state.
    AnyText,
    /// The packages of the filters that write the metadata or filter state which their settings
    /// name.
    StateWriter,
}

/// Names at one place that are treated alike. A `*` at either end of a name stands for any text.
#[derive(Debug)]
pub struct Row {
    pub message: ApiMessage,
    pub class: Class,
    pub names: &'static [&'static str],
}

const fn row(message: ApiMessage, class: Class, names: &'static [&'static str]) -> Row {
    Row {
        message,
        class,
        names,
    }
}

/// Of the rows that have a name, the first one counts.
#[rustfmt::skip]
pub const TABLE: &[Row] = &[
    // The listener for clients
    row(ApiMessage::ListenerFilter, Apart, &["TlsInspector", "ProxyProtocol"]),
    row(ApiMessage::ListenerFilter, Needs(Router), &["OriginalSrc"]),
    row(ApiMessage::NetworkFilter, Apart, &["HttpConnectionManager", "ConnectionLimit", "RBAC"]),

    row(ApiMessage::Manager, Apart, &[
        "stat_prefix", "codec_type", "http2_protocol_options", "common_http_protocol_options",
        "max_request_headers_kb", "stream_error_on_invalid_http_message",
        "use_remote_address", "xff_num_trusted_hops", "skip_xff_append", "internal_address_config",
        "original_ip_detection_extensions", "append_x_forwarded_port",
        "normalize_path", "merge_slashes", "path_with_escaped_slashes_action",
        "strip_any_host_port", "strip_matching_host_port", "strip_trailing_host_dot",
        "generate_request_id", "preserve_external_request_id", "always_set_request_id_in_response",
        "via", "add_user_agent", "server_name", "server_header_transformation",
        "scheme_header_transformation",
        "stream_idle_timeout", "request_timeout", "request_headers_timeout", "drain_timeout",
        "delayed_close_timeout",
        "forward_client_cert_details", "set_current_client_cert_details",
        "access_log", "access_log_options", "tracing", "local_reply_config", "http_filters",
        "route_config", "rds", "scoped_routes",
    ]),
    row(ApiMessage::Manager, Inside(ApiMessage::Http1Options), &["http_protocol_options"]),
    row(ApiMessage::Manager, Inside(ApiMessage::Upgrade), &["upgrade_configs"]),
    row(ApiMessage::Manager, TypeIn(ApiMessage::EarlyMutation), &["early_header_mutation_extensions"]),
    row(ApiMessage::EarlyMutation, Kept, &["HeaderMutation"]),
    row(ApiMessage::Http1Options, Kept, &[
        "accept_http_10", "default_host_for_http_10", "allow_absolute_url", "enable_trailers",
        "allow_custom_methods",
    ]),
    row(ApiMessage::Http1Options, Inside(ApiMessage::HeaderKeyFormat), &["header_key_format"]),
    row(ApiMessage::HeaderKeyFormat, Kept, &["proper_case_words"]),
    row(ApiMessage::HeaderKeyFormat, NeedsBehind(Connection), &["stateful_formatter"]),
    row(ApiMessage::Upgrade, Kept, &["upgrade_type", "enabled"]),
    row(ApiMessage::Tracer, Apart, &["OpenTelemetryConfig", "ZipkinConfig"]),

    // HTTP filters
    row(ApiMessage::FilterInFront, Kept, &[
        "basic_auth", "buffer", "compressor", "cors", "csrf", "ext_authz", "ext_proc", "fault",
        "grpc_web", "header_mutation", "header_to_metadata", "health_check", "jwt_authn",
        "local_ratelimit", "lua", "ratelimit", "rbac", "set_filter_state",
    ]),
    // The execution listener removes the tags of a request that it takes for external.
    row(ApiMessage::FilterInFront, NeedsBehind(ClientAddress), &["ip_tagging"]),
    row(ApiMessage::FilterInFront, Needs(Router), &["original_src", "stateful_session"]),
    row(ApiMessage::FilterInFront, ConfigIn(ApiMessage::GrpcStats), &["grpc_stats"]),
    // Not `enable_upstream_stats`, whose histogram takes its times from the router.
    row(ApiMessage::GrpcStats, Apart, &[
        "emit_filter_state", "individual_method_stats_allowlist", "stats_for_all_methods",
        "replace_dots_in_grpc_service_name",
    ]),
    row(ApiMessage::FilterBehind, Kept, &[
        "grpc_json_transcoder", "header_mutation", "router", "upstream_codec",
    ]),
    row(ApiMessage::RouterSettings, Apart, &[
        "dynamic_stats", "suppress_envoy_headers", "upstream_http_filters", "upstream_log",
        "suppress_grpc_request_failure_code_stats",
    ]),

    // Routes. The filters' settings in them are checked together with each filter.
    row(ApiMessage::RouteTable, Apart, &[
        "name", "virtual_hosts", "metadata", "typed_per_filter_config", "validate_clusters",
        "internal_only_headers", "ignore_port_in_host_matching",
        "most_specific_header_mutations_wins", "request_mirror_policies",
        "max_direct_response_body_size_bytes",
    ]),
    row(ApiMessage::VirtualHost, Apart, &[
        "name", "domains", "routes", "metadata", "typed_per_filter_config", "require_tls", "cors",
        "rate_limits", "virtual_clusters", "include_request_attempt_count", "hedge_policy",
        "request_mirror_policies", "request_body_buffer_limit",
    ]),
    row(ApiMessage::VirtualHost, Inside(ApiMessage::RetryPolicy), &["retry_policy"]),
    row(ApiMessage::Route, Apart, &[
        "name", "match", "metadata", "typed_per_filter_config", "stat_prefix", "decorator",
        "tracing", "per_request_buffer_limit_bytes", "request_body_buffer_limit",
    ]),
    row(ApiMessage::Route, Kept, &["redirect"]),
    row(ApiMessage::Route, Inside(ApiMessage::DirectResponse), &["direct_response"]),
    row(ApiMessage::Route, Inside(ApiMessage::Action), &["route"]),
    row(ApiMessage::DirectResponse, Apart, &["status", "body"]),
    row(ApiMessage::RouteTable, Kept, HEADER_CHANGES),
    row(ApiMessage::VirtualHost, Kept, HEADER_CHANGES),
    row(ApiMessage::Route, Kept, HEADER_CHANGES),
    row(ApiMessage::WeightedCluster, Kept, HEADER_CHANGES),

    row(ApiMessage::Action, Apart, &[
        "cluster", "priority", "timeout", "idle_timeout", "max_stream_duration", "cors",
        "rate_limits", "upgrade_configs", "hedge_policy", "request_mirror_policies",
        "prefix_rewrite", "regex_rewrite", "path_rewrite_policy", "host_rewrite_literal",
        "host_rewrite_header", "host_rewrite_path_regex", "auto_host_rewrite",
        "append_x_forwarded_host",
    ]),
    row(ApiMessage::Action, Inside(ApiMessage::RetryPolicy), &["retry_policy"]),
    row(ApiMessage::Action, Inside(ApiMessage::WeightedClusters), &["weighted_clusters"]),
    row(ApiMessage::Action, Inside(ApiMessage::HashPolicy), &["hash_policy"]),
    row(ApiMessage::WeightedClusters, Apart, &["runtime_key_prefix", "header_name", "total_weight"]),
    row(ApiMessage::WeightedClusters, Inside(ApiMessage::WeightedCluster), &["clusters"]),
    row(ApiMessage::WeightedCluster, Apart, &[
        "name", "weight", "host_rewrite_literal", "typed_per_filter_config",
    ]),
    // Not `refresh_cluster_on_retry`: a pinned route has only the cluster that was drawn first.
    row(ApiMessage::RetryPolicy, Apart, &[
        "retry_on", "num_retries", "per_try_timeout", "per_try_idle_timeout", "retry_back_off",
        "rate_limited_retry_back_off", "retriable_status_codes", "retriable_headers",
        "retriable_request_headers", "host_selection_retry_max_attempts",
    ]),
    row(ApiMessage::RetryPolicy, TypeIn(ApiMessage::RetryChoice), &["retry_priority", "retry_host_predicate"]),
    row(ApiMessage::RetryChoice, ConfigIn(ApiMessage::RetryChoiceSettings), &[
        "PreviousPrioritiesConfig", "PreviousHostsPredicate", "OmitCanaryHostsPredicate",
        "OmitHostMetadataConfig",
    ]),
    row(ApiMessage::RetryChoiceSettings, Apart, &["update_frequency", "metadata_match"]),
    row(ApiMessage::HashPolicy, Kept, &["terminal"]),
    row(ApiMessage::HashPolicy, Inside(ApiMessage::HashInput), &["header", "query_parameter"]),
    row(ApiMessage::HashInput, Kept, &["header_name", "regex_rewrite", "name"]),
    row(ApiMessage::HashPolicy, Inside(ApiMessage::HashCookie), &["cookie"]),
    row(ApiMessage::HashCookie, Kept, &["name", "path"]),
    // Envoy makes the cookie from the addresses of the client's connection.
    row(ApiMessage::HashCookie, Needs(Connection), &["ttl"]),

    // Clusters. Of the fields of Envoy 1.40, these are left unknown:
    // - `lb_subset_config`, `original_dst_lb_config` and `transport_socket_matcher` can choose by
    //   the metadata or the state of the client's stream;
    // - `filters`, `upstream_config` and `queuing_policies` take extensions that may read anything.
    row(ApiMessage::Cluster, Apart, &[
        "name", "metadata", "load_assignment", "eds_cluster_config", "wait_for_warm_on_init",
        "cleanup_interval",
        // Statistics
        "alt_stat_name", "stats_matcher", "track_cluster_stats", "track_timeout_budgets",
        "lrs_server", "lrs_report_endpoint_metrics",
        // DNS
        "dns_lookup_family", "dns_refresh_rate", "dns_failure_refresh_rate", "dns_jitter",
        "respect_dns_ttl", "dns_resolvers", "use_tcp_for_dns_lookups", "dns_resolution_config",
        "typed_dns_resolver_config",
        // Health
        "health_checks", "outlier_detection", "circuit_breakers", "ignore_health_on_host_removal",
        "close_connections_on_host_health_failure",
        // Connections
        "connect_timeout", "upstream_connection_options", "upstream_bind_config",
        "preconnect_policy", "max_requests_per_connection", "per_connection_buffer_limit_bytes",
        "per_connection_buffer_high_watermark_timeout", "common_http_protocol_options",
        "upstream_http_protocol_options", "http2_protocol_options",
        "typed_extension_protocol_options",
    ]),
    row(ApiMessage::Cluster, Inside(ApiMessage::Balancer), &[
        "load_balancing_policy", "common_lb_config", "round_robin_lb_config",
        "least_request_lb_config", "ring_hash_lb_config", "maglev_lb_config",
    ]),
    row(ApiMessage::Cluster, Inside(ApiMessage::SocketMatch), &["transport_socket_matches"]),
    row(ApiMessage::Cluster, TypeIn(ApiMessage::ClusterType), &["cluster_type"]),
    row(ApiMessage::Cluster, Inside(ApiMessage::Http1Options), &["http_protocol_options"]),
    row(ApiMessage::Cluster, ValueIn(ApiMessage::ClusterType), &["type", "protocol_selection"]),
    row(ApiMessage::Cluster, ValueIn(ApiMessage::LbPolicy), &["lb_policy"]),
    row(ApiMessage::Cluster, TypeIn(ApiMessage::TransportSocket), &["transport_socket"]),
    row(ApiMessage::ClusterType, Kept, &[
        "STATIC", "STRICT_DNS", "LOGICAL_DNS", "EDS", "USE_CONFIGURED_PROTOCOL",
    ]),
    row(ApiMessage::ClusterType, Apart, &["DnsCluster"]),
    row(ApiMessage::ClusterType, Needs(Connection), &["ORIGINAL_DST", "USE_DOWNSTREAM_PROTOCOL"]),
    row(ApiMessage::LbPolicy, Kept, &["ROUND_ROBIN", "LEAST_REQUEST", "RANDOM", "RING_HASH", "MAGLEV"]),
    row(ApiMessage::BalancerType, ConfigIn(ApiMessage::Balancer), &[
        "RoundRobin", "LeastRequest", "Random", "RingHash", "Maglev",
        "ClientSideWeightedRoundRobin",
    ]),
    row(ApiMessage::Balancer, TypeIn(ApiMessage::BalancerType), &["typed_extension_config"]),
    row(ApiMessage::Balancer, Inside(ApiMessage::HashPolicy), &["hash_policy"]),
    row(ApiMessage::Balancer, Inside(ApiMessage::Balancer), &[
        "policies", "slow_start_config", "consistent_hashing_lb_config", "locality_lb_config",
        "zone_aware_lb_config", "locality_weighted_lb_config",
    ]),
    row(ApiMessage::Balancer, Apart, &[
        "healthy_panic_threshold", "update_merge_window", "ignore_new_hosts_until_first_hc",
        "close_connections_on_host_set_change", "override_host_status",
        // Slow start, and least request
        "slow_start_window", "aggression", "min_weight_percent", "choice_count",
        "active_request_bias", "selection_method",
        // Hashes
        "minimum_ring_size", "maximum_ring_size", "hash_function", "table_size",
        "use_hostname_for_hashing", "hash_balance_factor",
        // Zones
        "routing_enabled", "min_cluster_size", "fail_traffic_on_panic", "force_local_zone",
        "locality_basis",
        // Weights by the load that hosts report
        "blackout_period", "weight_expiration_period", "weight_update_period",
        "error_utilization_penalty", "metric_names_for_computing_utilization",
    ]),
    row(ApiMessage::SocketMatch, Apart, &["name", "match"]),
    row(ApiMessage::SocketMatch, TypeIn(ApiMessage::TransportSocket), &["transport_socket"]),
    row(ApiMessage::TransportSocket, Apart, &["UpstreamTlsContext", "RawBuffer"]),
    row(ApiMessage::ProtocolOptions, Apart, &[
        "common_http_protocol_options", "upstream_http_protocol_options", "http_filters",
        "outlier_detection",
    ]),
    row(ApiMessage::ProtocolOptions, Inside(ApiMessage::Protocols), &["explicit_http_config", "auto_config"]),
    row(ApiMessage::Protocols, Apart, &["http2_protocol_options"]),
    row(ApiMessage::Protocols, Inside(ApiMessage::Http1Options), &["http_protocol_options"]),

    // Access logs
    row(ApiMessage::LogFilter, Kept, &[
        "header_filter", "not_health_check_filter", "response_flag_filter", "status_code_filter",
    ]),

    // Format strings
    row(ApiMessage::Command, Kept, &[
        "REQ", "RESP", "PATH", "START_TIME", "DURATION", "BYTES_RECEIVED", "BYTES_SENT",
        "RESPONSE_CODE", "GRPC_STATUS", "LOCAL_REPLY_BODY", "ROUTE_NAME", "UPSTREAM_CLUSTER",
        "HOSTNAME", "ENVIRONMENT", "METADATA(ROUTE)",
    ]),
    row(ApiMessage::Command, Needs(ClientAddress), &["DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT"]),
    row(ApiMessage::Command, Needs(Router), &[
        "RESPONSE_CODE_DETAILS", "RESPONSE_FLAGS", "UPSTREAM_HOST", "UPSTREAM_REMOTE_ADDRESS",
        "UPSTREAM_REQUEST_ATTEMPT_COUNT", "UPSTREAM_TRANSPORT_FAILURE_REASON",
    ]),
    row(ApiMessage::Command, Needs(Connection), &[
        "DOWNSTREAM_*", "CONNECTION_*", "TLS_JA*", "REQUESTED_SERVER_NAME*", "FILTER_CHAIN_NAME",
        "LISTENER_*", "METADATA(LISTENER*", "PROTOCOL", "TRACE_ID",
    ]),
    row(ApiMessage::Command, Needs(EarlierState), &[
        "DYNAMIC_METADATA", "METADATA(DYNAMIC)", "FILTER_STATE", "PER_REQUEST_STATE",
    ]),

    // Lua: Envoy's API, and then the methods of strings
    row(ApiMessage::LuaMethod, Kept, &[
        "headers", "body", "bodyChunks", "trailers", "metadata", "streamInfo", "respond",
        "httpCall", "clearRouteCache", "get", "getAtIndex", "getNumValues", "add", "replace",
        "remove", "set", "length", "getBytes", "setBytes", "routeName", "timestamp",
        "timestampString", "base64Escape", "log*",
        "byte", "find", "format", "gmatch", "gsub", "len", "lower", "match", "rep", "sub", "upper",
    ]),
    row(ApiMessage::LuaMethod, Needs(Connection), &[
        "connection", "connectionStreamInfo", "downstream*", "protocol", "requestedServerName", "ssl",
    ]),
    row(ApiMessage::LuaMethod, Needs(EarlierState), &[
        "dynamicMetadata", "dynamicTypedMetadata", "filterState",
    ]),

    // CEL
    row(ApiMessage::Attribute, Needs(Connection), &[
        "connection*", "source*", "destination*", "request.protocol*", "xds.listener*",
        "xds.filter_chain_name*",
    ]),
    row(ApiMessage::Attribute, Needs(EarlierState), &["metadata*", "filter_state*"]),
    row(ApiMessage::Attribute, Needs(Router), &["response.code_details*", "response.flags*", "upstream*"]),
    row(ApiMessage::Attribute, Kept, &["request*", "response*", "has", "in", "true", "false"]),

    // What counts wherever it stands
    row(ApiMessage::AnyField, Needs(ClientAddress), &[
        "connection_properties", "masked_remote_address", "remote_address", "remote_ip",
    ]),
    row(ApiMessage::AnyField, Needs(Connection), &[
        "authenticated", "connection_pool_per_downstream_connection", "destination_ip",
        "destination_port", "destination_port_range", "direct_remote_ip",
        "include_peer_certificate", "local_rate_limit_per_downstream_connection",
        "requested_server_name", "tls_context", "use_downstream_protocol_config",
    ]),
    row(ApiMessage::AnyField, Needs(EarlierState), &[
        "dynamic_metadata", "filter_state", "forwarding_namespaces", "metadata_context_namespaces",
        "metadata_filter", "metadata_key", "metadata_namespaces", "sourced_metadata",
        "typed_metadata_context_namespaces",
    ]),
    row(ApiMessage::AnyType, Needs(EarlierState), &["*.DynamicMetadataInput", "*.FilterStateInput"]),
    row(ApiMessage::AnyType, Needs(Connection), &[
        "*.common_inputs.network.*", "*.common_inputs.ssl.*", "*.Geoip", "*.OriginalSrc",
        "*.ProxyProtocolUpstreamTransport",
    ]),
    row(ApiMessage::AnyType, Needs(ClientAddress), &["*.IPTagging"]),
    row(ApiMessage::AnyType, Needs(Router), &["*.StatefulSession"]),
    row(ApiMessage::AnyText, Needs(Router), &[
        "*envoy.lb*", "*envoy.network.*", "*envoy.router.*", "*envoy.upstream.*",
        "*setUpstreamOverrideHost*",
    ]),
    row(ApiMessage::StateWriter, Kept, &[
        "header_to_metadata", "json_to_metadata", "set_filter_state", "set_metadata",
    ]),
];

/// The user vouches for anything unknown in one of these fields by the field's name. That name
/// is in users' `vouch_for`, and the pause recognizes an unknown chooser of hosts by it.
const VOUCHED_AS_A_WHOLE: &[&str] = &[
    "cluster_type",
    "early_header_mutation_extensions",
    "load_balancing_policy",
    "transport_socket_matches",
];

const HEADER_CHANGES: &[&str] = &[
    "request_headers_to_add",
    "request_headers_to_remove",
    "response_headers_to_add",
    "response_headers_to_remove",
];

/// One name of the table, with its class.
#[derive(Debug, Clone, Copy)]
pub struct ClassifiedName {
    pub name: &'static str,
    pub class: Class,
}

impl ApiMessage {
    pub fn entries(self) -> impl Iterator<Item = ClassifiedName> {
        let rows = TABLE.iter().filter(move |row| row.message == self);

        rows.flat_map(|row| {
            row.names.iter().map(|name| ClassifiedName {
                name,
                class: row.class,
            })
        })
    }

    /// Finds the entry for a name as the user has written it; `None` if the name is unknown.
    pub fn look_up(self, written: &str) -> Option<ClassifiedName> {
        self.entries().find(|entry| entry.matches(written))
    }
}

impl ClassifiedName {
    pub(super) fn is_vouched_as_a_whole(self) -> bool {
        VOUCHED_AS_A_WHOLE.contains(&self.name)
    }

    fn matches(self, written: &str) -> bool {
        let text = self.name.trim_matches('*');
        let is_open_at_start = self.name.starts_with('*');
        let is_open_at_end = self.name.ends_with('*');

        if is_open_at_start && is_open_at_end {
            written.contains(text)
        } else if is_open_at_start {
            written.ends_with(text)
        } else if is_open_at_end {
            written.starts_with(text)
        } else {
            spells_field(written, text)
        }
    }
}
