//! A whole configuration of Envoy: a listener with the filter, in front of one service.

use std::fmt::Display;

use askama::Template;

use super::execution::Execution;
use super::listener::Listener;
use super::scalar::Scalar;
use super::service::Service;
use super::socket::Socket;
use super::store::Store;

/// The field of a bootstrap without which Envoy has no internal listeners.
pub const INTERNAL_LISTENERS: &str = include_str!("../../templates/blocks/internal-listeners.yaml");

/// The field of a bootstrap without which a draining Envoy closes the link to Redis.
pub const LINK_RUNTIME: &str = include_str!("../../templates/blocks/link-runtime.yaml");

#[derive(Template)]
#[template(path = "blocks/bootstrap.yaml", escape = "none")]
pub struct Bootstrap<L: Display = Listener> {
    /// The comment at the top.
    pub about: String,
    pub node: Option<Node>,
    pub admin: Admin,
    pub listener: L,
    pub service: Service,
    /// The server from which `jwt_authn` gets its keys.
    pub key_server: Option<Service>,
    /// Whether the service has the second cluster that `VirtualHost::has_grpc` needs.
    pub has_grpc: bool,
    pub execution: Option<Execution>,
    /// `None` for the embedded store, and for the native module, which has its own client.
    pub store: Option<Store>,
    /// Whether there is a cluster for `Code::Http`.
    pub has_module_server: bool,
}

/// The name that Envoy needs for itself to read resources from files.
#[derive(Template)]
#[template(path = "blocks/node.yaml", escape = "none")]
pub enum Node {
    ForRds,
    ForEcds,
    /// This node comes with the runtime layers by which `run` stops Envoy, and with its limit of
    /// connections.
    Run {
        max_connections: u64,
    },
}

/// Where the admin interface listens.
pub enum Admin {
    Port(Socket),
    Pipe(Scalar),
}

impl<L: Display> Bootstrap<L> {
    pub fn new(about: &str, listener: L, service: Service) -> Self {
        Self {
            about: about.to_owned(),
            node: None,
            admin: Admin::Port(Socket::local(9901)),
            listener,
            service,
            key_server: None,
            has_grpc: false,
            execution: None,
            store: None,
            has_module_server: false,
        }
    }

    /// Whether there is a listener besides the one for clients.
    pub(crate) const fn has_more_listeners(&self) -> bool {
        self.has_link() || self.execution.is_some()
    }

    pub(crate) fn needs_internal_listeners(&self) -> bool {
        self.has_link()
            || self
                .execution
                .as_ref()
                .is_some_and(|execution| execution.address.is_internal())
    }

    /// Whether it needs [`LINK_RUNTIME`]. The node of `run` has its own layers, with the same key.
    pub(crate) const fn needs_link_runtime(&self) -> bool {
        self.has_link() && !matches!(self.node, Some(Node::Run { .. }))
    }

    const fn max_connections(&self) -> u64 {
        if let Some(Node::Run { max_connections }) = self.node {
            max_connections
        } else {
            10_000
        }
    }

    const fn has_link(&self) -> bool {
        matches!(self.store, Some(Store::Link(_)))
    }
}
