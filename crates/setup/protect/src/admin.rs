//! Where this machine reaches what an output listens on.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use envoy_model::envoy;
use envoy_yaml::Node;

/// Spells the `address` of an admin interface as a user would give it. `None` unless it is fixed.
/// The path of a socket is relative to `folder`.
pub fn admin_url(address: &Node, folder: &Path) -> Option<String> {
    let address = envoy::Address::from(address);

    match (address.pipe_path(), address.to_socket()) {
        (Some((path, _)), _) if path.starts_with('@') => Some(format!("unix:{path}")),
        (Some((path, _)), _) => Some(format!("unix:{}", folder.join(path).display())),
        (None, Some(socket)) if socket.port() != 0 => {
            Some(format!("http://{}", on_this_machine(socket)))
        }
        (None, _) => None,
    }
}

/// Replaces the address of all interfaces with that of loopback.
pub fn on_this_machine(mut socket: SocketAddr) -> SocketAddr {
    if socket.ip().is_unspecified() {
        socket.set_ip(match socket {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    socket
}
