//! Checks the addresses on which Envoy and the console listen, and whether the service can be reached.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use crate::address::Address;
use crate::exit::Failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses an address to listen on. A port alone is one of 127.0.0.1.
pub fn parse_local(text: &str) -> Result<SocketAddr, String> {
    if let Ok(port) = text.trim_start_matches(':').parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    let addresses = text.trim_start_matches("http://").trim_end_matches('/').to_socket_addrs();
    let address = addresses.ok().and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6));
    address.ok_or_else(|| "expected HOST:PORT, such as 127.0.0.1:10000 or 0.0.0.0:10000".to_owned())
}

/// Fails unless Envoy can listen on both addresses at once.
pub fn check_free(listen: SocketAddr, admin: Option<SocketAddr>) -> Result<(), Failure> {
    let _held = bind("--listen", listen)?;
    admin.map_or(Ok(()), |admin| bind("--admin", admin).map(drop))
}

/// Opens a connection to the service, and sends nothing.
pub fn reach(upstream: &Address) -> io::Result<()> {
    let mut result = Err(ErrorKind::NotFound.into());
    for address in (upstream.host.as_str(), upstream.port).to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).map(drop));
    }
    result
}

/// Fails if the service's address is Envoy's own, so that each request would come back.
pub fn check_no_loop(listen: SocketAddr, upstream: &Address) -> Result<(), Failure> {
    let is_own = |address: SocketAddr| {
        address.ip() == listen.ip() || (listen.ip().is_unspecified() && address.ip().is_loopback())
    };
    let addresses = || (upstream.host.as_str(), upstream.port).to_socket_addrs();
    if upstream.port == listen.port() && addresses().is_ok_and(|mut addresses| addresses.any(is_own)) {
        return Err(Failure::usage(format!(
            "--upstream and --listen are both {listen}: choose another --listen"
        )));
    }
    Ok(())
}

/// The address under which this machine reaches a listener.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(_) if address.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, address.port()).into(),
        SocketAddr::V6(_) if address.ip().is_unspecified() => {
            (std::net::Ipv6Addr::LOCALHOST, address.port()).into()
        }
        SocketAddr::V4(_) | SocketAddr::V6(_) => address,
    }
}

/// Says why the address of this option can't be bound.
pub fn unavailable(option: &str, address: SocketAddr, error: &io::Error) -> Failure {
    Failure::usage(if error.kind() == ErrorKind::AddrInUse {
        format!(
            "{address} is already in use: stop the program that listens there, or choose another port with {option}"
        )
    } else {
        format!("can't listen on {address} ({error}): choose another address with {option}")
    })
}

fn bind(option: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).map_err(|error| unavailable(option, address, &error))
}
