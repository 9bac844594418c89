//! The clusters through which the Wasm module reaches records outside of Envoy.

use askama::Template;

use super::link::Link;
use super::socket::Nodes;
use super::tls::Tls;

/// Its text is one or two items of `clusters`, with their dashes. `name` is the plugin configuration's `store.redis.cluster`.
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
        nodes: Nodes,
    },
}
