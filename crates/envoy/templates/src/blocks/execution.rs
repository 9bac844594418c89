//! The listener through which requests of detached rules reach the service, and its cluster.

use std::fmt::Display;

use askama::Template;
use idempotency::config::Config;

use super::guard::{GuardFilter, RetryGuard};
use super::pinning::Pinning;
use super::routes::{Routes, VirtualHost};
use super::scalar::{Scalar, Seconds};
use super::tracing::Tracing;

/// The unsafe methods that Envoy's HTTP/1 parser accepts without `allow_custom_methods`.
#[rustfmt::skip]
const KNOWN_METHODS: &[&str] = &[
    "ACL", "BIND", "CHECKOUT", "COPY", "DELETE", "LINK", "LOCK", "M-SEARCH", "MERGE", "MKACTIVITY",
    "MKCALENDAR", "MKCOL", "MOVE", "NOTIFY", "PATCH", "POST", "PROPFIND", "PROPPATCH", "PURGE", "PUT",
    "REBIND", "REPORT", "SEARCH", "SOURCE", "SUBSCRIBE", "UNBIND", "UNLINK", "UNLOCK", "UNSUBSCRIBE",
];

/// An execution listener. `Display` writes the listener, and [`Self::cluster`] its cluster.
#[derive(Template)]
#[template(path = "blocks/execution/listener.yaml", escape = "none")]
pub struct Execution {
    /// The plugin configuration's `execute_cluster`.
    pub cluster_name: String,
    pub name: String,
    pub address: ExecutionAddress,
    pub idle_timeout: Seconds,
    pub log_format: LogFormat,
    pub routes: Routes,
    /// Whether the router has the retry guard. Without it, the routes must retry only what has not
    /// run.
    pub has_retry_guard: bool,
    /// Whether all its routes are pinned, so that it may take the client's address from a header.
    pub is_pinned: bool,
    /// Whether its requests bring their trace headers in carriers.
    pub is_traced: bool,
    /// Whether a connection serves one request after another. That is safe only if nothing drains
    /// the listener, and the service speaks HTTP/1.1.
    pub keeps_connections: bool,
    /// Whether it has `allow_custom_methods`, of which Envoy warns at each start.
    pub has_custom_methods: bool,
    /// The unknown settings that keep their meaning here, so that `validate` doesn't warn of them.
    pub vouched: Vec<String>,
}

#[derive(Clone, Copy)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For `run`, which reads it.
    Json,
    /// No access log.
    Off,
}

pub enum ExecutionAddress {
    Internal,
    /// A Unix socket, which the native module needs.
    Pipe(Scalar),
}

#[derive(Template)]
#[template(path = "blocks/execution/cluster.yaml", escape = "none")]
struct Cluster<'a> {
    execution: &'a Execution,
}

#[derive(Template)]
#[template(path = "blocks/execution/address.yaml", escape = "none")]
struct Endpoint<'a> {
    execution: &'a Execution,
}

impl Execution {
    /// The cluster that leads to the listener.
    pub fn cluster(&self) -> impl Display {
        Cluster { execution: self }
    }

    fn vouched_list(&self) -> serde_json::Value {
        self.vouched.as_slice().into()
    }

    fn endpoint(&self) -> impl Display {
        Endpoint { execution: self }
    }
}

/// Whether a detached rule has a method that an execution listener refuses by default.
pub fn covers_custom_method(config: &Config) -> bool {
    config
        .rules_through_listener()
        .flat_map(|rule| &rule.matcher.methods)
        .any(|method| !KNOWN_METHODS.contains(&method.as_str()))
}

impl Default for Execution {
    fn default() -> Self {
        Self {
            cluster_name: "idempotency-execute".to_owned(),
            name: "idempotency_execute".to_owned(),
            address: ExecutionAddress::Internal,
            idle_timeout: Seconds::Short(40.0),
            log_format: LogFormat::Text,
            routes: Routes::Repeated(VirtualHost::default()),
            has_retry_guard: true,
            is_pinned: false,
            is_traced: false,
            keeps_connections: false,
            // A user may add any rule to a shipped file, and a reload to that of `run`.
            has_custom_methods: true,
            vouched: Vec::new(),
        }
    }
}

impl ExecutionAddress {
    pub(super) const fn is_internal(&self) -> bool {
        matches!(self, Self::Internal)
    }
}
