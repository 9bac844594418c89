//! The tables of the meshes' resources, whose fields have the names of Envoy's with other types.

use super::FieldType::{Boolean, Enum, ListOfMaps, ListOfTexts, Map, Number, Text};
use super::{FieldRow, frozen, row};

/// The shapes that the checks expect. Nothing is respelled by this table.
#[rustfmt::skip]
pub const MESH_FIELDS: &[FieldRow] = &[
    row(Map, &[
        ".spec", "spec.target_ref",
        // Istio
        "http.retries", "http.mirror", "http.delegate", "http.rewrite", "rewrite.uri_regex_rewrite",
        "http.headers", "route.headers", "headers.request", "request.set", "request.add",
        "match.uri", "match.method", "config_patches.match", "config_patches.patch", "patch.value",
        "spec.workload_selector",
        // The Gateway API and Envoy Gateway
        "rules.retry", "rules.timeouts", "matches.path", "filters.request_mirror",
        "filters.request_header_modifier", "filters.url_rewrite", "url_rewrite.path",
        "filters.extension_ref", "spec.retry", "retry.retry_on", "retry.per_retry",
        "json_patches.operation",
    ]),
    row(ListOfMaps, &[
        "spec.http", "http.match", "http.route", "http.mirrors", "spec.config_patches",
        "spec.parent_refs", "spec.target_refs", "spec.target_selectors", "spec.rules",
        "rules.matches", "rules.filters", "rules.backend_refs", "backend_refs.filters",
        "request_header_modifier.set", "request_header_modifier.add", "spec.json_patches",
    ]),
    row(Text, &[
        "retries.per_try_timeout", "http.timeout", "uri.exact", "uri.prefix",
        "uri.regex", "rewrite.uri", "delegate.name", "config_patches.apply_to", "patch.operation",
        "parent_refs.name", "target_ref.name", "target_refs.name", "filters.type", "path.type",
        "path.value", "timeouts.request", "timeouts.backend_request", "per_retry.timeout",
        "operation.op", "operation.path",
    ]),
    row(ListOfTexts, &[
        "spec.hosts", "spec.gateways", "spec.hostnames", "request.remove",
        "request_header_modifier.remove", "retry_on.triggers",
    ]),
    row(Boolean, &["match.ignore_uri_case"]),
    row(Number, &["retries.attempts", "retry.attempts"]),
];

#[rustfmt::skip]
pub const ISTIO_PLUGIN_ENUMS: &[FieldRow] = &[
    frozen(Enum(&["FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD"]), &["fail_strategy"]),
    frozen(Enum(&["UNDEFINED", "CLIENT", "SERVER", "CLIENT_AND_SERVER"]), &["mode"]),
    frozen(Enum(&["UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"]), &["phase"]),
    frozen(Enum(&["UNSPECIFIED_PLUGIN_TYPE", "HTTP", "NETWORK"]), &["type"]),
    frozen(Enum(&["INLINE", "HOST"]), &["value_from"]),
];

#[rustfmt::skip]
pub const ENVOY_FILTER_ENUMS: &[FieldRow] = &[
    frozen(
        Enum(&[
            "INVALID", "LISTENER", "FILTER_CHAIN", "NETWORK_FILTER", "HTTP_FILTER",
            "ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE", "CLUSTER", "EXTENSION_CONFIG",
            "BOOTSTRAP", "LISTENER_FILTER",
        ]),
        &["apply_to"],
    ),
    frozen(Enum(&["ANY", "SIDECAR_INBOUND", "SIDECAR_OUTBOUND", "GATEWAY", "WAYPOINT"]), &["context"]),
    frozen(
        Enum(&[
            "INVALID", "MERGE", "ADD", "REMOVE", "INSERT_BEFORE", "INSERT_AFTER", "INSERT_FIRST",
            "REPLACE",
        ]),
        &["operation"],
    ),
];
