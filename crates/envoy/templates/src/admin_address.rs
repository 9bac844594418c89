//! The address of the admin interface that `protect` adds to a user's Envoy.

use std::fmt;
use std::net::SocketAddr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminAddress {
    Port(SocketAddr),
    /// The path of a Unix socket that only Envoy's user may use.
    Socket(String),
}

impl AdminAddress {
    pub const SOCKET_PREFIX: &str = "unix:";

    pub const fn is_on_this_machine(&self) -> bool {
        match self {
            Self::Port(address) => address.ip().is_loopback(),
            Self::Socket(_) => true,
        }
    }
}

impl fmt::Display for AdminAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(address) => address.fmt(f),
            Self::Socket(path) => write!(f, "{}{path}", Self::SOCKET_PREFIX),
        }
    }
}
