//! Opens TLS connections to Redis, and decides which certificates are trusted.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::warnings::{Topic, warn};

/// How long the loaded roots are reused. Loading takes milliseconds, and a replaced file must count without a restart.
const ROOTS_TTL: Duration = Duration::from_secs(1);

// The cluster client passes no state to the connections that it opens, and each configuration has its own thread.
thread_local! {
    static CONFIGURED_HOSTS: RefCell<Vec<String>> = RefCell::default();
    static CONNECTOR: RefCell<Option<(Instant, TlsConnector)>> = RefCell::default();
}

/// Sets the hosts of the configured URLs for this thread.
pub fn set_configured_hosts(hosts: Vec<String>) {
    CONFIGURED_HOSTS.set(hosts);
}

/// Returns the names that the certificate of `host` may have.
///
/// A node that a cluster or a Sentinel announces may also have a configured name. Managed clusters announce addresses, and have one
/// certificate for the name of the whole cluster.
pub fn names_of(host: &str) -> Vec<String> {
    let mut names = vec![host.to_owned()];
    CONFIGURED_HOSTS.with_borrow(|hosts| {
        if !hosts.iter().any(|configured| configured == host) {
            names.extend_from_slice(hosts);
        }
    });
    names.dedup();
    names
}

pub async fn handshake(socket: TcpStream, name: String) -> io::Result<TlsStream<TcpStream>> {
    connector()?.connect(ServerName::try_from(name).map_err(io::Error::other)?, socket).await
}

fn connector() -> io::Result<TlsConnector> {
    if let Some((loaded_at, connector)) = CONNECTOR.with_borrow(Clone::clone)
        && loaded_at.elapsed() < ROOTS_TTL
    {
        return Ok(connector);
    }
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(load_roots()?)
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    CONNECTOR.set(Some((Instant::now(), connector.clone())));
    Ok(connector)
}

/// Loads the roots in `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's.
fn load_roots() -> io::Result<RootCertStore> {
    let (found, mut roots) = (rustls_native_certs::load_native_certs(), RootCertStore::empty());
    let (_, invalid) = roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let cause = found.errors.first().map_or_else(String::new, |error| format!(" ({error})"));
        return Err(io::Error::other(format!("no root certificate{cause}: set SSL_CERT_FILE")));
    }
    let skipped = invalid + found.errors.len();
    if skipped > 0 {
        warn(Topic::Roots, format_args!("TLS: root certificates that can't be read are skipped: {skipped}"));
    }
    Ok(roots)
}
