//! Checks the addresses on which Envoy listens, and whether the service can be reached.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use envoy_admin::Admin;
use envoy_admin::address::Address as AdminAddress;
use envoy_templates::address::Address;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpSocket;

use crate::Error;

/// Ends each advice to stop another program.
const IF_ENVOY: &str = "Don't stop an Envoy with the filter directly, because that blocks its running \
    payments: stop its `idempotency run`, or use `idempotency drain ADMIN_URL --stop`";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// As in Envoy's advice for edge proxies.
const MAX_CONNECTIONS: u64 = 50_000;
/// The open files that Envoy needs for itself, with many workers.
const RESERVED_FILES: u64 = 256;
const MIN_CONNECTIONS: u64 = 64;

/// Fails unless Envoy can listen on both addresses at once.
pub fn check_free(listen: SocketAddr, admin: Option<SocketAddr>) -> Result<(), Error> {
    check_bind("--listen", listen)?;

    let Some(admin) = admin else { return Ok(()) };
    let overlaps =
        admin.ip() == listen.ip() || admin.ip().is_unspecified() || listen.ip().is_unspecified();
    if overlaps && admin.port() == listen.port() && admin.port() != 0 {
        return Err(unavailable("--admin", admin, &ErrorKind::AddrInUse.into()));
    }
    check_bind("--admin", admin)
}

/// Fails if another program has the address of the admin interface. A drain would close that one's
/// listeners, and Envoy replaces the file of a socket without a word.
pub fn check_admin_is_free(admin: &AdminAddress) -> Result<(), Error> {
    const SETTING: &str = "`admin` in your Envoy's file, or envoy.admin in the settings";

    match admin {
        AdminAddress::Url(url) => {
            let addresses = url.socket_addrs(|| None).unwrap_or_default();
            addresses
                .into_iter()
                .try_for_each(|address| check_bind(SETTING, address))
        }
        AdminAddress::Socket(path) if Admin::at(admin).is_ok_and(|admin| !admin.is_closed()) => {
            Err(Error::usage(format!(
                "{} is already in use: stop the program that listens there, or choose another path with {SETTING}. \
                 {IF_ENVOY}",
                path.display()
            )))
        }
        AdminAddress::Socket(_) => Ok(()),
    }
}

/// Fails if another program listens at one of these addresses. Envoys share a port by default, so an
/// earlier one would get a part of the requests.
pub fn check_listeners_are_free(addresses: &[SocketAddr]) -> Result<(), Error> {
    // Envoy may have the right to bind an address that this process can't.
    let is_taken = |address: &&SocketAddr| {
        bind(**address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };

    match addresses.iter().find(is_taken) {
        Some(address) => Err(Error::usage(format!(
            "{address} is already in use. If your earlier Envoy still listens there, it would get a part of the \
             requests, and their retries could run again\n  -> stop the program that listens there, or give the \
             listener another port in your Envoy's file, and run `idempotency protect`. {IF_ENVOY}"
        ))),
        None => Ok(()),
    }
}

/// Raises the limit of open files to the hard limit. The usual 1,024 are fewer than the connections
/// that Envoy and the store service allow.
pub fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}

/// How many connections of clients the limit of open files allows. Envoy inherits it.
pub fn connection_limit() -> u64 {
    // Each client's connection may need one to the service.
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files.saturating_sub(RESERVED_FILES) / 2).clamp(MIN_CONNECTIONS, MAX_CONNECTIONS)
}

/// Opens a connection to the service, and sends nothing.
pub fn try_connect(upstream: &Address) -> io::Result<()> {
    let mut last_error = ErrorKind::NotFound.into();
    for address in (upstream.host.as_str(), upstream.port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(_) => return Ok(()),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Fails if the service's address is Envoy's own, so that each request would come back.
pub fn check_no_loop(listen: SocketAddr, upstream: &Address) -> Result<(), Error> {
    if upstream.port != listen.port() {
        return Ok(());
    }
    let Ok(mut addresses) = (upstream.host.as_str(), upstream.port).to_socket_addrs() else {
        return Ok(());
    };

    let is_loop = addresses.any(|address| {
        address.ip() == listen.ip() || (listen.ip().is_unspecified() && address.ip().is_loopback())
    });
    if is_loop {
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
            "{address} is already in use: stop the program that listens there, or choose another port with {option}. \
             {IF_ENVOY}. Two instances need a shared store, or a retry that reaches the other one runs again"
        )
    } else {
        format!("can't listen on {address} ({error}): choose another address with {option}")
    })
}

/// Fails if the address can't be bound.
pub fn check_bind(option: &str, address: SocketAddr) -> Result<(), Error> {
    bind(address).map_err(|error| unavailable(option, address, &error))
}

/// It doesn't listen, or a client that waits for the port would get a connection that ends at once.
fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;

    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
