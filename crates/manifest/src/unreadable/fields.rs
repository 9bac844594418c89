//! Which fields may have any value, and which shapes the checks expect of the others.
//!
//! A name in these tables stands for that field at any depth. `parent.name` stands for it in one
//! parent, `.name` at the top of a document, and `parent.*` for each member of that parent.

use super::shapes::Shapes;
use super::{Field, mesh_fields};
use crate::keys::Keys;
use crate::node::{Node, Value, spells_field};
use crate::proto;

/// Nothing in these fields sends a request again, or takes it past the filter.
#[rustfmt::skip]
const HARMLESS: &[&str] = &[
    // Addresses and ports
    "address", "additional_addresses", "socket_address", "load_assignment", "eds_cluster_config",
    "filter_chain_match", "internal_address_config", "cidr_ranges", "ip_list", "server_uri",
    "http_uri", "grpc_service", "grpc_services", "host_rewrite_literal",
    "allow_origin_string_match", "authorization_endpoint", "redirect_uri", "token_endpoint",
    "destination", "mirror.host", "rewrite.authority", "hostname", "port", "port_number",
    "backend_refs.name", "backend_refs.namespace",
    // Secrets, and who may call
    "secrets", "transport_socket", "transport_socket_matches", "credential", "credentials",
    "auth_username", "auth_password", "downstream_auth_username", "downstream_auth_password",
    "downstream_auth_passwords", "local_jwks", "remote_jwks", "issuer", "audiences", "users",
    "rules.policies", "context_extensions",
    // Files and modules. A plugin configuration has its own loader.
    "filename", "path_config_source", "api_config_source", "ads_config", "vm_config",
    "dynamic_module_config", "configuration", "filter_config",
    // Names
    "listeners.name", "filter_chains.name", "route_config.name", "virtual_hosts.name",
    "routes.name", "http.name", "stat_prefix", "server_name", "version_info",
    // The process, and what it tells of itself
    ".admin", ".node", "static_layer", "overload_manager", "stats_config", "stats_sinks",
    "stats_flush_interval", "access_log", "upstream_log", "tracing", "decorator", "json_format",
    "typed_json_format",
    // The choice of a host, and its load
    "clusters.type", "lb_policy", "dns_lookup_family", "dns_refresh_rate", "connect_timeout",
    "health_checks", "outlier_detection", "circuit_breakers", "token_bucket", "weight",
    "route.priority", "num_retries", "retry_back_off",
    // Responses
    "direct_response", "redirect", "body_format", "response_headers_to_add",
    "response_headers_to_remove",
];

#[rustfmt::skip]
const MAPS: &[&str] = &[
    "static_resources", "dynamic_resources", "default_filter_chain", "typed_config",
    "route_config", "rds", "route", "match", "retry_policy", "hedge_policy", "weighted_clusters",
    "internal_redirect_policy", "string_match", "safe_regex", "routes.metadata", "filter_metadata",
    "typed_per_filter_config", "typed_per_filter_config.*", "typed_extension_protocol_options",
    "typed_extension_protocol_options.*", "explicit_http_config", "http_protocol_options",
    "http2_protocol_options", "common_http_protocol_options", "request_headers_to_add.header",
    "request_mutations.append", "append.header", "default_source_code", "providers.*", "requires",
    "http_service", "filter_metadata.*",
];

#[rustfmt::skip]
const LISTS_OF_MAPS: &[&str] = &[
    "static_resources.listeners", "static_resources.clusters", "weighted_clusters.clusters",
    ".resources", "filter_chains", "filters", "listener_filters", "http_filters",
    "upstream_http_filters", "upgrade_configs", "early_header_mutation_extensions",
    "virtual_hosts", "routes", "match.headers", "request_mirror_policies",
    "request_headers_to_add", "mutations", "request_mutations", "providers", "claim_to_headers",
    "typed_config.rules",
];

#[rustfmt::skip]
const TEXTS: &[&str] = &[
    "@type", "type_url", ".header_prefix", "filters.name", "http_filters.name", "clusters.name",
    "route.cluster", "request_mirror_policies.cluster", "cluster_header", "retry_on",
    "match.prefix", "match.path", "path_separated_prefix", "safe_regex.regex", "headers.name",
    "string_match.exact", "string_match.prefix", "prefix_rewrite", "header.key", "header.value",
    "append_action", "request_mutations.remove", "inline_string", "inline_code", "header_name",
    "claim_name", "provider_name", "path_with_escaped_slashes_action", "idempotency.rule",
    "idempotency_execution.execution", "idempotency_execution.route_id",
];

const LISTS_OF_TEXTS: &[&str] = &[
    "virtual_hosts.domains",
    "internal_only_headers",
    "request_headers_to_remove",
];
const DURATIONS: &[&str] = &[
    "route.timeout",
    "idle_timeout",
    "per_try_timeout",
    "stream_idle_timeout",
];
const NUMBERS: &[&str] = &[
    "initial_stream_window_size",
    "per_connection_buffer_limit_bytes",
    "request_body_buffer_limit",
];

const ENVOY_SHAPES: Shapes = Shapes {
    maps: MAPS,
    lists_of_maps: LISTS_OF_MAPS,
    texts: TEXTS,
    lists_of_texts: LISTS_OF_TEXTS,
    booleans: proto::BOOLEANS,
    durations: DURATIONS,
    numbers: NUMBERS,
};

/// The headers with these beginnings steer Envoy or the filter.
const STEERING_HEADERS: [&str; 4] = [":", "host", "x-envoy-", "x-idempotency-"];

#[derive(Clone, Copy)]
pub enum Shape {
    Map,
    Text,
    TextOrNumber,
    Boolean,
    Duration,
    Number,
}

impl Shape {
    pub fn fits(self, node: &Node) -> bool {
        let fits = match self {
            Self::Map => node.is_map() || node.is_empty_list(),
            Self::Text => node.text().is_some(),
            Self::TextOrNumber => node.text().is_some() || node.integer().is_some(),
            // An empty wrapper message is false.
            Self::Boolean => {
                matches!(node.value, Value::Bool(_)) || node.value == Value::Map(Vec::new())
            }
            Self::Duration => node.seconds().is_some(),
            Self::Number => node.integer().is_some(),
        };

        fits || node.is_null()
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Map => "a map",
            Self::Text | Self::TextOrNumber => "a string",
            Self::Boolean => "true or false",
            Self::Duration => "a time in seconds, such as 15s",
            Self::Number => "a whole number",
        }
    }
}

impl Field<'_> {
    /// Whether the field may have any value. It is a member of `map`.
    pub(super) fn is_harmless(self, map: &Node) -> bool {
        let is_foreign_metadata =
            self.is_among(&["filter_metadata.*"]) && !self.name.starts_with("idempotency");

        is_foreign_metadata || self.is_among(HARMLESS) || self.is_value_of_plain_header(map)
    }

    /// The shape of its value, or of each of its items; `None` if no check depends on it.
    pub(super) fn shape(self) -> Option<Shape> {
        // A `default_value` is of the type that its parent asks for.
        if self.is_among(&["default_value"]) {
            return None;
        }
        // In Istio's conditions, a single status is a number.
        if self.is_among(&["retries.retry_on"]) {
            return Some(Shape::TextOrNumber);
        }

        let shapes = self.shapes();
        [
            (shapes.booleans, Shape::Boolean),
            (shapes.maps, Shape::Map),
            (shapes.lists_of_maps, Shape::Map),
            (shapes.texts, Shape::Text),
            (shapes.lists_of_texts, Shape::Text),
            (shapes.durations, Shape::Duration),
            (shapes.numbers, Shape::Number),
        ]
        .into_iter()
        .find_map(|(names, shape)| self.is_among(names).then_some(shape))
    }

    pub(super) fn is_list(self) -> bool {
        self.is_among(self.shapes().lists_of_maps) || self.is_among(self.shapes().lists_of_texts)
    }

    /// Whether a mesh puts its value into Envoy's configuration.
    pub(super) fn is_patch(self) -> bool {
        self.is_among(&["patch.value", "operation.value"])
    }

    pub(super) fn is_script(self) -> bool {
        self.is_among(&["inline_code", "inline_string"])
    }

    pub(super) fn is_domain(self) -> bool {
        self.is_among(&["domains", "spec.hosts", "spec.hostnames"])
    }

    pub(super) fn names_cluster(self) -> bool {
        self.is_among(&["cluster", "clusters.name"])
    }

    const fn shapes(self) -> &'static Shapes {
        if self.is_of_mesh {
            &mesh_fields::SHAPES
        } else {
            &ENVOY_SHAPES
        }
    }

    /// Whether it sets or tests the value of a header that steers nothing. That is often a secret.
    fn is_value_of_plain_header(self, map: &Node) -> bool {
        let header = match (self.parent, self.name) {
            (_, "value") => map.text_field("key").or_else(|| map.text_field("name")),
            (_, "name") => None,
            ("headers", _) => map.text_field("name"),
            // Istio's routes have the names of headers as keys.
            ("set" | "add", name) => Some(name),
            _ => None,
        };

        header.is_some_and(|header| {
            let header = header.to_ascii_lowercase();
            !STEERING_HEADERS
                .iter()
                .any(|start| header.starts_with(start))
        })
    }

    fn is_among(self, entries: &[&str]) -> bool {
        let of_name = self.name.bytes().next();
        let of_parent = self.parent.bytes().next().or(Some(b'.'));

        for entry in entries {
            // Most entries end here, and each member of a file meets them all.
            let first = entry.as_bytes().first().copied();
            if (first == of_name || first == of_parent) && self.is(entry) {
                return true;
            }
        }
        false
    }

    fn is(self, entry: &str) -> bool {
        let has_name = |name| self.among == Keys::Fields && spells_field(self.name, name);
        let Some((parent, name)) = entry.split_once('.') else {
            return has_name(entry);
        };

        spells_field(self.parent, parent) && (name == "*" || has_name(name))
    }
}
