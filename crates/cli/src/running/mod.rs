//! Asks the running Envoy and the running store service what they use.
//!
//! A file can't tell that: it may never have been deployed, or a merge may have replaced it.

pub mod envoy;
pub mod store_service;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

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
