//! The addresses on which Envoy listens, and to which it connects.

use std::net::{IpAddr, SocketAddr};

use askama::Template;

use crate::address::Address;

/// A host and a port.
#[derive(Clone, Template)]
#[template(
    source = "socket_address: { address: {{ self.host() }}, port_value: {{ port }} }",
    ext = "txt"
)]
pub struct Socket {
    host: String,
    port: u16,
    is_quoted: bool,
}

impl Socket {
    pub fn new(host: &str, port: u16) -> Self {
        // The colons of an IPv6 address need quotes.
        Self {
            host: host.to_owned(),
            port,
            is_quoted: host.contains(':'),
        }
    }

    pub fn local(port: u16) -> Self {
        Self::new("127.0.0.1", port)
    }

    /// The host as YAML.
    pub(super) fn host(&self) -> String {
        if self.is_quoted {
            format!("{:?}", self.host)
        } else {
            self.host.clone()
        }
    }

    /// The name to send as SNI; `None` for an IP address, which is not allowed there (RFC 6066
    /// section 3).
    pub(super) fn server_name(&self) -> Option<String> {
        (!self.is_ip()).then(|| self.host.clone())
    }

    /// The kind of name that a certificate has for this host.
    pub(super) fn name_type(&self) -> &'static str {
        if self.is_ip() { "IP_ADDRESS" } else { "DNS" }
    }

    pub(super) fn cluster_type(&self) -> &'static str {
        cluster_type(std::slice::from_ref(self))
    }

    /// Whether the host is a name for both 127.0.0.1 and ::1 (RFC 6761 section 6.3).
    pub(super) fn is_localhost(&self) -> bool {
        let last_label = self.host.trim_end_matches('.').rsplit('.').next();
        last_label.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
    }

    fn is_ip(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok()
    }
}

impl From<&Address> for Socket {
    fn from(address: &Address) -> Self {
        Self::new(&address.host, address.port)
    }
}

impl From<SocketAddr> for Socket {
    fn from(address: SocketAddr) -> Self {
        Self {
            host: address.ip().to_string(),
            port: address.port(),
            is_quoted: true,
        }
    }
}

/// The endpoints of a cluster.
#[derive(Clone, Template)]
#[template(path = "blocks/nodes.yaml", escape = "none")]
pub struct Nodes {
    pub sockets: Vec<Socket>,
}

impl Nodes {
    pub fn new(sockets: impl IntoIterator<Item = impl Into<Socket>>) -> Self {
        Self {
            sockets: sockets.into_iter().map(Into::into).collect(),
        }
    }

    pub(super) fn cluster_type(&self) -> &'static str {
        cluster_type(&self.sockets)
    }

    pub(super) fn is_localhost(&self) -> bool {
        is_localhost(&self.sockets)
    }
}

/// Only `LOGICAL_DNS` tries both address families. Any other name than `localhost` needs
/// `STRICT_DNS`, which spreads the load, and leaves a server once the name no longer leads to it.
fn cluster_type(sockets: &[Socket]) -> &'static str {
    if sockets.iter().all(Socket::is_ip) {
        "STATIC"
    } else if is_localhost(sockets) {
        "LOGICAL_DNS"
    } else {
        "STRICT_DNS"
    }
}

/// `LOGICAL_DNS` takes only one endpoint.
fn is_localhost(sockets: &[Socket]) -> bool {
    matches!(sockets, [only] if only.is_localhost())
}
