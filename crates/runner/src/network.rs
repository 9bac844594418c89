//! Checks the addresses on which Envoy listens, and whether the service can be reached.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use envoy_configuration::address::Address;

use crate::error::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails unless Envoy can listen on both addresses at once.
pub fn check_free(listen: SocketAddr, admin: Option<SocketAddr>) -> Result<(), Error> {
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
pub fn check_no_loop(listen: SocketAddr, upstream: &Address) -> Result<(), Error> {
    let is_own = |address: SocketAddr| {
        address.ip() == listen.ip() || (listen.ip().is_unspecified() && address.ip().is_loopback())
    };
    let addresses = || (upstream.host.as_str(), upstream.port).to_socket_addrs();
    if upstream.port == listen.port() && addresses().is_ok_and(|mut addresses| addresses.any(is_own)) {
        return Err(Error::usage(format!(
            "--upstream and --listen are both {listen}: choose another --listen"
        )));
    }
    Ok(())
}

/// Says why the address of this option can't be bound.
pub fn unavailable(option: &str, address: SocketAddr, error: &io::Error) -> Error {
    Error::usage(if error.kind() == ErrorKind::AddrInUse {
        format!(
            "{address} is already in use: stop the program that listens there, or choose another port with {option}"
        )
    } else {
        format!("can't listen on {address} ({error}): choose another address with {option}")
    })
}

fn bind(option: &str, address: SocketAddr) -> Result<TcpListener, Error> {
    TcpListener::bind(address).map_err(|error| unavailable(option, address, &error))
}
