//! The address of a listener or an endpoint.

use std::net::SocketAddr;

use envoy_yaml::{Manifest, Node, Span};

use super::text_with_span;

view! {
    /// A socket, a Unix socket or an internal listener.
    Address
}

impl<'m> Address<'m> {
    pub fn for_admin(manifest: &'m Manifest) -> Option<Self> {
        manifest.admin_address.as_ref().map(Self)
    }

    pub fn internal_listener(self) -> Option<(&'m str, Span)> {
        text_with_span(
            self.0
                .at(&["envoy_internal_address", "server_listener_name"])?,
        )
    }

    /// The path of a Unix socket.
    pub fn pipe_path(self) -> Option<(&'m str, Span)> {
        text_with_span(self.pipe()?)
    }

    /// The path of a Unix socket, or `HOST:PORT`.
    pub fn to_text(self) -> Option<String> {
        if let Some((path, _)) = self.pipe_path() {
            return Some(path.to_owned());
        }
        host_and_port(self.socket()?)
    }

    /// `None` unless it is an IP address with a port.
    pub fn to_socket(self) -> Option<SocketAddr> {
        let socket = self.socket()?;
        let ip = socket.text_field("address")?.parse().ok()?;
        let port = port(socket)?.integer()?.try_into().ok()?;

        Some(SocketAddr::new(ip, port))
    }

    pub(super) fn is_udp(self) -> bool {
        self.socket()
            .is_some_and(|socket| socket.text_field("protocol") == Some("UDP"))
    }

    /// Whether it is on loopback, or a Unix socket.
    pub fn is_on_this_machine(self) -> bool {
        let is_loopback = |socket: SocketAddr| socket.ip().is_loopback();

        self.pipe_path().is_some() || self.to_socket().is_some_and(is_loopback)
    }

    /// Whether both have the same path or the same port, whatever their hosts are.
    pub fn has_same_path_or_port(self, other: Self) -> bool {
        self.path_or_port()
            .is_some_and(|path_or_port| other.path_or_port() == Some(path_or_port))
    }

    fn path_or_port(self) -> Option<serde_json::Value> {
        self.pipe()
            .or_else(|| port(self.socket()?))
            .map(Node::to_json)
    }

    fn pipe(self) -> Option<&'m Node> {
        self.0.at(&["pipe", "path"])
    }

    fn socket(self) -> Option<&'m Node> {
        self.0.get("socket_address")
    }
}

/// A `SocketAddress` as `HOST:PORT`.
pub(super) fn host_and_port(socket: &Node) -> Option<String> {
    let host = socket.text_field("address")?;
    let port = port(socket)?.integer()?;
    Some(format!("{host}:{port}"))
}

fn port(socket: &Node) -> Option<&Node> {
    socket.get("port_value")
}
