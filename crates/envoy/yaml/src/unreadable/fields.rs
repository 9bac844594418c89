//! Which fields may have any value, and which shapes the checks expect of the others.
//!
//! The names here are in the notation of [`crate::field_types`].

use super::Field;
use crate::PROTECT_NOTES;
use crate::field_types::mesh::MESH_FIELDS;
use crate::field_types::{ENVOY_FIELDS, FieldRow, FieldType, Member};
use crate::keys::Keys;
use crate::node::{Node, Value};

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
    /// The shape of a field's value, or of each of its items.
    const fn from_field_type(field_type: FieldType) -> Option<Self> {
        match field_type {
            FieldType::Boolean => Some(Self::Boolean),
            FieldType::Map | FieldType::MapOrList | FieldType::ListOfMaps => Some(Self::Map),
            FieldType::Text | FieldType::ListOfTexts => Some(Self::Text),
            FieldType::Duration => Some(Self::Duration),
            FieldType::Number => Some(Self::Number),
            FieldType::Enum(_) | FieldType::List => None,
        }
    }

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
        let is_unread_metadata = self.is_among(&["filter_metadata.*"])
            && (!self.name.starts_with("idempotency") || self.name == PROTECT_NOTES);

        is_unread_metadata || self.is_among(HARMLESS) || self.is_value_of_plain_header(map)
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

        self.table().iter().find_map(|row| {
            Shape::from_field_type(row.field_type).filter(|_| self.is_among(row.names))
        })
    }

    /// Whether its [shape](Self::shape) is that of its items.
    pub(super) fn is_list(self) -> bool {
        self.table().iter().any(|row| {
            let has_items = matches!(
                row.field_type,
                FieldType::ListOfMaps | FieldType::ListOfTexts | FieldType::MapOrList
            );
            has_items && self.is_among(row.names)
        })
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

    const fn table(self) -> &'static [FieldRow] {
        if self.is_of_mesh {
            MESH_FIELDS
        } else {
            ENVOY_FIELDS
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
        let member = Member {
            parent: self.parent,
            name: self.name,
            is_field: self.among == Keys::Fields,
        };
        member.is_among(entries)
    }
}
