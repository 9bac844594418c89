//! The clusters through which the Wasm module reaches records outside of Envoy.

use askama::Template;

use super::link::Link;
use super::scalar::Scalar;
use super::socket::Nodes;
use super::tls::Tls;

/// A store, whose text is one or two items of `clusters`, with their dashes. `name` is the plugin
/// configuration's `store.redis.cluster`.
#[derive(Template)]
#[template(path = "blocks/store.yaml", escape = "none")]
pub enum Store {
    Link(Link),
    /// An HTTP gateway in front of Redis.
    Gateway {
        name: String,
        nodes: Nodes,
        tls: Option<Tls>,
    },
    /// `idempotency serve-store`.
    Service {
        name: String,
        nodes: Endpoints,
    },
}

/// Where the store service is.
#[derive(Template)]
#[template(path = "blocks/endpoints.yaml", escape = "none")]
pub enum Endpoints {
    Nodes(Nodes),
    /// The path of a Unix socket.
    Pipe(Scalar),
}

impl Endpoints {
    fn cluster_type(&self) -> &'static str {
        if let Self::Nodes(nodes) = self {
            nodes.cluster_type()
        } else {
            "STATIC"
        }
    }

    fn is_localhost(&self) -> bool {
        matches!(self, Self::Nodes(nodes) if nodes.is_localhost())
    }
}
