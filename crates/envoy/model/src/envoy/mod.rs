//! Typed views of Envoy's configuration.
//!
//! A view is a reference into the parsed tree. It knows the field names of one of Envoy's messages,
//! so that the rules don't:
//!
//! ```yaml
//! name: main                        # Listener
//! filter_chains:
//! - filters:
//!   - typed_config:                 # ConnectionManager
//!       http_filters:
//!       - name: idempotency         # HttpFilter; ModuleSettings says how it loads the module
//!       route_config:               # RouteTable
//!         virtual_hosts:
//!         - routes:                 # VirtualHost
//!           - match: {prefix: /}    # Route, and its RouteCondition
//!             route:                # RouteAction
//!               cluster: payments   # the name of a Cluster
//!               retry_policy: {}    # RetryPolicy
//! ```
//!
//! Views validate nothing, because a file may be a fragment or a patch. A field of the wrong type
//! reads as an absent one, and [`unreadable_values`] names it.

/// Declares a view of a node.
macro_rules! view {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy)]
        pub struct $name<'m>(&'m envoy_yaml::Node);

        impl<'m> From<&'m envoy_yaml::Node> for $name<'m> {
            fn from(node: &'m envoy_yaml::Node) -> Self {
                Self(node)
            }
        }

        impl $name<'_> {
            #[allow(dead_code, reason = "findings point at only some of the views")]
            pub const fn span(self) -> envoy_yaml::Span {
                self.0.span()
            }
        }
    };
}

mod address;
mod bootstrap;
mod breakers;
mod cluster;
mod cluster_patch;
mod connection_manager;
mod cors;
mod filter_position;
mod gate;
mod grpc_lua;
mod guard_need;
mod handover;
mod http_filter;
mod id_checksum;
mod ids;
mod listener;
mod matcher;
mod members;
mod module;
mod moves;
mod overload;
pub mod path_rewrite;
mod pinning;
mod redis;
mod retry_fields;
mod retry_guard;
mod retry_verdict;
mod route;
mod route_condition;
mod route_retries;
pub mod spelling;
mod stats_matcher;
mod stats_name;
mod unreadable;

use envoy_yaml::{Node, Span};

pub use self::address::Address;
pub use self::bootstrap::Bootstrap;
pub use self::cluster::Cluster;
pub use self::cluster_patch::{UNCOUNTED, patched_cluster_gap, patched_path_gap};
pub use self::connection_manager::ConnectionManager;
pub use self::connection_manager::stream_window;
pub use self::cors::is_cors_policy;
pub use self::filter_position::FilterPosition;
pub use self::grpc_lua::contains_grpc_lua;
pub use self::grpc_lua::without_comments;
pub use self::guard_need::GuardNeed;
pub use self::handover::{Endpoint, Handovers};
pub use self::http_filter::HttpFilter;
pub use self::ids::RouteIds;
pub use self::listener::Listener;
pub use self::matcher::{
    ConditionId, MatchInput, Matcher, OnMatch, Predicate, PredicateKind, StringMatcher,
};
pub use self::module::{ModuleLocation, ModuleSettings};
pub use self::moves::MoveTo;
pub use self::overload::OverloadManager;
pub use self::redis::{DataSource, RedisProxy};
pub use self::retry_fields::RETRY_HEADER_WORDS;
pub use self::retry_fields::{RETRY_FIELDS, RetryFields};
pub use self::retry_guard::names_retry_header;
pub use self::retry_guard::{Guard, RetryControl};
pub use self::retry_verdict::{Mechanism, RetryVerdict, Risk};
pub use self::route::{
    Destination, Levels, RetryPolicy, Route, RouteAction, RouteLevel, RouteTable, SAFE_RETRIES,
    TRY_LIMITS, VirtualHost,
};
pub use self::route_condition::{HeaderCondition, RouteCondition};
pub use self::route_retries::{
    GuardGap, RATE_LIMITED, RefusedStreams, RetryHeader, RetryHeaderKind, RouteRetries,
    safe_part_of,
};
pub use self::stats_matcher::{KeptStats, StatsMatcher};
pub use self::stats_name::canonical_stats_name;
pub use self::unreadable::unreadable_values;

/// The field of a listener that limits a request over HTTP/1.
pub const BUFFER: &str = "per_connection_buffer_limit_bytes";
/// The field of a connection manager's HTTP/2 options that limits a request.
pub const WINDOW: &str = "initial_stream_window_size";

/// The filter state by which `run`'s routes know that the idempotency filter has let a request
/// pass.
const VERDICT: &str = "idempotency.verdict";

/// A field that a finding can point at, whether it is set or not.
#[derive(Debug, Clone, Copy)]
pub struct Field<T> {
    pub name: &'static str,
    pub value: T,
    /// The field's line, or that of its closest ancestor if it is not set.
    pub span: Span,
}

impl<'m> Field<Option<&'m Node>> {
    fn new(parent: &'m Node, path: &[&'static str]) -> Self {
        let name = path.last().copied().unwrap_or_default();
        Self {
            name,
            value: parent.at(path),
            span: parent.span_at(path),
        }
    }

    fn read<T>(self, read: impl FnOnce(&'m Node) -> Option<T>) -> Field<Option<T>> {
        self.map(|node| node.and_then(read))
    }

    fn flag(self) -> Field<bool> {
        self.map(|node| node.is_some_and(Node::is_true))
    }
}

impl<T> Field<T> {
    fn map<U>(self, convert: impl FnOnce(T) -> U) -> Field<U> {
        Field {
            name: self.name,
            value: convert(self.value),
            span: self.span,
        }
    }
}

impl<T> Field<Option<T>> {
    /// The field, if it has a value.
    pub fn present(self) -> Option<Field<T>> {
        Some(Field {
            name: self.name,
            value: self.value?,
            span: self.span,
        })
    }

    fn or(self, default: T) -> Field<T> {
        self.map(|value| value.unwrap_or(default))
    }
}

/// Collects what `select` finds in the nodes and at any depth below them.
pub fn find_all<'m, T>(
    nodes: impl IntoIterator<Item = &'m Node>,
    select: impl Fn(&'m Node) -> Option<T>,
) -> Vec<T> {
    let mut found = Vec::new();
    for node in nodes {
        node.visit(|part| found.extend(select(part)));
    }
    found
}

/// The settings among `names` that are switched on, with their lines.
pub fn enabled_settings(node: &Node, names: &[&'static str]) -> Vec<(&'static str, Span)> {
    let mut enabled = Vec::new();

    for name in names {
        if let Some(setting) = node.get(name)
            && is_on(setting)
        {
            enabled.push((*name, setting.span()));
        }
    }

    enabled
}

/// Whether a setting is anything but null, `false` or an empty list.
pub(crate) fn is_on(setting: &Node) -> bool {
    let value = setting.to_json();
    !(value.is_null() || value == false || value.as_array().is_some_and(Vec::is_empty))
}

/// The type and the fields of an extension's configuration.
fn typed_config(extension: &Node) -> Option<(&str, &Node)> {
    extension.get("typed_config")?.typed()
}

fn text_with_span(node: &Node) -> Option<(&str, Span)> {
    Some((node.text()?, node.span()))
}

fn members(map: Option<&Node>) -> &[(String, Node)] {
    map.map_or(&[], Node::members)
}
