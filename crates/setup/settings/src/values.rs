//! Parses the values that several options have. No error repeats the text, which may be a secret.

use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

const DURATION: InvalidValue = InvalidValue("a number and a unit (ms, s, m, h or d), such as 60s");

/// Says what was expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct InvalidValue(&'static str);

impl From<InvalidValue> for String {
    fn from(error: InvalidValue) -> Self {
        error.to_string()
    }
}

/// Parses an address to listen on. A port alone is one of 127.0.0.1.
pub fn parse_local(text: &str) -> Result<SocketAddr, InvalidValue> {
    if let Ok(port) = text.trim_start_matches(':').parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }

    let addresses = text
        .trim_start_matches("http://")
        .trim_end_matches('/')
        .to_socket_addrs();
    let address = addresses
        .ok()
        .and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6));
    address.ok_or(InvalidValue(
        "HOST:PORT, such as 127.0.0.1:10000 or 0.0.0.0:10000",
    ))
}

/// Parses an address that a file has for a server of its own. It asks no name server, so every
/// machine reads the same one.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().ok();
    address
        .filter(|address: &SocketAddr| address.port() != 0)
        .ok_or("expected an IP address and a port, such as 127.0.0.1:9000")
}

/// Parses a duration in the format of the configuration.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidValue> {
    idempotency::config::parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or(DURATION)
}

/// Parses the duration of a flag that no file has, and for which zero has a meaning.
pub fn parse_duration_or_zero(text: &str) -> Result<Duration, InvalidValue> {
    idempotency::config::parse_any_duration(text).ok_or(DURATION)
}
