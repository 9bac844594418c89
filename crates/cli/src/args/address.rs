//! The address of the service, and those to listen on.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use envoy_configuration::address::Address;

use crate::exit::Failure;

/// Parses an address to listen on. A port alone is one of 127.0.0.1.
pub fn parse_local(text: &str) -> Result<SocketAddr, String> {
    if let Ok(port) = text.trim_start_matches(':').parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    let addresses = text.trim_start_matches("http://").trim_end_matches('/').to_socket_addrs();
    let address = addresses.ok().and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6));
    address.ok_or_else(|| "expected HOST:PORT, such as 127.0.0.1:10000 or 0.0.0.0:10000".to_owned())
}

/// Parses the value of `--upstream`. As a parser of clap's, it would have its error repeat a password.
pub fn parse_upstream(text: &str) -> Result<Address, Failure> {
    Address::parse_upstream(text).map_err(|why| Failure::usage(format!("--upstream: {why}")))
}
