//! TLS from Envoy to a server.

use askama::Template;

use super::scalar::Scalar;
use super::socket::Socket;

/// The `transport_socket` of a cluster.
#[derive(Clone, Template)]
#[template(path = "blocks/tls.yaml", escape = "none")]
pub struct Tls {
    pub peer: Peer,
    pub server_name: Option<String>,
    /// The file with the CA certificates that Envoy trusts.
    pub ca_file: Scalar,
    /// The server's certificate must have one of these hosts.
    pub names: Vec<Socket>,
    /// Whether the server may have any key that curl accepts. A build of Envoy for FIPS refuses
    /// that.
    pub allows_any_key: bool,
    pub client: Option<ClientCertificate>,
}

/// The kind of server. It decides the comments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    Service,
    Store,
}

/// The files with which Envoy proves who it is.
#[derive(Clone)]
pub struct ClientCertificate {
    pub chain: Scalar,
    pub key: Scalar,
}

impl Tls {
    /// Accepts a certificate for any of `servers`, and sends the first that is no IP address as
    /// SNI.
    pub fn new(peer: Peer, servers: &[Socket], ca_file: Scalar) -> Self {
        Self {
            peer,
            server_name: servers.iter().find_map(Socket::server_name),
            ca_file,
            names: servers.to_vec(),
            allows_any_key: false,
            client: None,
        }
    }
}

impl Peer {
    fn is_store(self) -> bool {
        self == Self::Store
    }
}
