//! The table of Envoy's fields.
//!
//! `field_types.rs` in the tests of `lint` checks that it has each boolean, list and enum that a
//! view or a check reads.

use super::FieldType::{
    Boolean, Duration, Enum, List, ListOfMaps, ListOfTexts, Map, MapOrList, Number, Text,
};
use super::{FieldRow, frozen, row};

const BODY_MODES: &[&str] = &[
    "NONE",
    "STREAMED",
    "BUFFERED",
    "BUFFERED_PARTIAL",
    "FULL_DUPLEX_STREAMED",
];

/// The first row that has a field decides its spelling. A later one may say more of its shape.
#[rustfmt::skip]
pub const ENVOY_FIELDS: &[FieldRow] = &[
    // Add no name to these rows, but to those further down.
    frozen(Boolean, &[
        "allow_on_headers_stop_iteration", "case_sensitive", "clear_route_cache", "default_value",
        "disabled", "fail_open", "hedge_on_per_try_timeout", "ignore_case", "invert_match",
        "is_optional", "keep_matching", "merge_slashes", "nack_on_cache_miss", "normalize_path",
        "use_remote_address",
    ]),
    frozen(List, &[
        "bootstrap_extensions", "clusters", "credentials", "domains", "endpoints", "headers",
        "host_env_keys", "lb_endpoints", "listeners", "matchers", "on_request_headers",
        "query_parameters", "resources", "response_mutations",
    ]),
    frozen(ListOfMaps, &[
        "claim_to_headers", "early_header_mutation_extensions", "filter_chains", "filters",
        "http_filters", "listener_filters", "request_headers_to_add", "request_mirror_policies",
        "request_mutations", "routes", "upgrade_configs", "upstream_http_filters", "virtual_hosts",
    ]),
    frozen(ListOfTexts, &["internal_only_headers", "request_headers_to_remove"]),
    frozen(
        Enum(&["APPEND_IF_EXISTS_OR_ADD", "ADD_IF_ABSENT", "OVERWRITE_IF_EXISTS_OR_ADD", "OVERWRITE_IF_EXISTS"]),
        &["append_action"],
    ),
    frozen(Enum(&["DISABLED", "REQUEST", "RESPONSE", "REQUEST_AND_RESPONSE"]), &["enable_mode"]),
    frozen(Enum(&["UNSPECIFIED", "FAIL_RELOAD", "FAIL_CLOSED", "FAIL_OPEN"]), &["failure_policy"]),
    frozen(
        Enum(&["SANITIZE", "FORWARD_ONLY", "APPEND_FORWARD", "SANITIZE_SET", "ALWAYS_FORWARD_ONLY"]),
        &["forward_client_cert_details"],
    ),
    frozen(
        Enum(&[
            "IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED", "REJECT_REQUEST",
            "UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD",
        ]),
        &["path_with_escaped_slashes_action"],
    ),
    frozen(Enum(BODY_MODES), &["request_body_mode"]),
    frozen(Enum(&["NONE", "EXTERNAL_ONLY", "ALL"]), &["require_tls"]),
    frozen(Enum(&["DEFAULT", "CLEAR", "RETAIN"]), &["route_cache_action"]),
    frozen(Enum(&["UNSPECIFIED", "INBOUND", "OUTBOUND"]), &["traffic_direction"]),

    row(Boolean, &[
        "allow_all_routing", "allow_custom_methods", "allow_mode_override", "always_eject_one_host",
        "auto_mapping", "bind_to_port", "bypass_overload_manager", "disallow_all", "disallow_system",
        "enable_trailers", "*.forward", "ignore_port_in_host_matching", "keep_empty_value",
        "match_incoming_request_route", "match_upstream", "present_match", "reject_all",
        "request_rules.remove", "strip_any_host_port", "strip_matching_host_port",
        "strip_trailing_host_dot", "suppress_envoy_headers", "use_http_header", "use_original_dst",
    ]),

    row(Enum(&["STATIC", "STRICT_DNS", "LOGICAL_DNS", "EDS", "ORIGINAL_DST"]), &["clusters.type", "Cluster.type"]),
    row(Enum(&["AUTO", "HTTP1", "HTTP2", "HTTP3"]), &["codec_type"]),
    row(Enum(&["PASS_THROUGH_INTERNAL_REDIRECT", "HANDLE_INTERNAL_REDIRECT"]), &["internal_redirect_action"]),
    row(
        Enum(&[
            "ROUND_ROBIN", "LEAST_REQUEST", "RING_HASH", "RANDOM", "ORIGINAL_DST_LB", "MAGLEV",
            "CLUSTER_PROVIDED", "LOAD_BALANCING_POLICY_CONFIG",
        ]),
        &["lb_policy"],
    ),
    row(Enum(&["DYNAMIC", "ROUTE_ENTRY"]), &["metadata.source"]),
    row(Enum(&["TCP", "UDP"]), &["socket_address.protocol"]),
    row(Enum(&["USE_CONFIGURED_PROTOCOL", "USE_DOWNSTREAM_PROTOCOL"]), &["protocol_selection"]),
    row(
        Enum(&["DEFAULT", "SEND", "SKIP"]),
        &["request_header_mode", "response_header_mode", "response_trailer_mode"],
    ),
    row(Enum(BODY_MODES), &["response_body_mode"]),
    row(Enum(&["DEFAULT", "HIGH"]), &["route.priority", "thresholds.priority"]),
    row(Enum(&["OVERWRITE", "APPEND_IF_ABSENT", "PASS_THROUGH"]), &["server_header_transformation"]),
    row(
        Enum(&["UNSPECIFIED", "HTTP_DOWNSTREAM_CONNECTION_IDLE", "HTTP_DOWNSTREAM_STREAM_IDLE"]),
        &["timer_scale_factors.timer"],
    ),

    row(List, &[
        "access_log", "additional_addresses", "admin.allow_paths", "and_matcher.predicate",
        "filter_chain.typed_config", "from_headers", "health_checks", "JwtAuthentication.rules",
        "key_sources", "loadshed_points", "mappers", "match.filter_state", "or_matcher.predicate",
        "overload_manager.actions", "patterns", "request_rules", "requirements", "resource_monitors",
        "retriable_request_headers", "services", "thresholds", "timer_scale_factors", "triggers",
    ]),
    row(ListOfMaps, &[
        ".resources", "match.headers", "static_resources.clusters", "static_resources.listeners",
        "weighted_clusters.clusters",
    ]),
    row(ListOfTexts, &["virtual_hosts.domains"]),
    row(MapOrList, &["mutations", "providers", "typed_config.rules"]),

    row(Map, &[
        "static_resources", "dynamic_resources", "default_filter_chain", "typed_config",
        "route_config", "rds", "route", "match", "retry_policy", "hedge_policy", "weighted_clusters",
        "internal_redirect_policy", "string_match", "safe_regex", "routes.metadata", "filter_metadata",
        "typed_per_filter_config", "typed_per_filter_config.*", "typed_extension_protocol_options",
        "typed_extension_protocol_options.*", "explicit_http_config", "http_protocol_options",
        "http2_protocol_options", "common_http_protocol_options", "request_headers_to_add.header",
        "request_mutations.append", "append.header", "default_source_code", "providers.*", "requires",
        "http_service", "filter_metadata.*",
    ]),
    row(Text, &[
        "@type", "type_url", ".header_prefix", "filters.name", "http_filters.name", "clusters.name",
        "route.cluster", "request_mirror_policies.cluster", "cluster_header", "retry_on",
        "match.prefix", "match.path", "path_separated_prefix", "safe_regex.regex", "headers.name",
        "string_match.exact", "string_match.prefix", "prefix_rewrite", "header.key", "header.value",
        "append_action", "request_mutations.remove", "inline_string", "inline_code", "header_name",
        "claim_name", "provider_name", "path_with_escaped_slashes_action", "idempotency.rule",
        "idempotency_execution.execution", "idempotency_execution.route_id",
    ]),
    row(Duration, &["route.timeout", "idle_timeout", "per_try_timeout", "stream_idle_timeout"]),
    row(Number, &[
        "initial_stream_window_size", "per_connection_buffer_limit_bytes", "request_body_buffer_limit",
    ]),
];
