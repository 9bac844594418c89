//! Opens TLS connections to Redis, and decides which certificates are trusted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency_transport::file::FileError;
use idempotency_transport::tls::{
    Identity, Verification, Verifier, client_config, read_certificates, read_private_key,
};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::lock;
use crate::warnings::{Topic, Warnings};

/// How long the loaded certificates are reused. Loading takes milliseconds, and a replaced file
/// must count without a restart.
const CERTIFICATES_TTL: Duration = Duration::from_secs(1);

/// The PEM files for TLS.
#[derive(Debug, Clone, Default)]
pub struct Certificates {
    /// The only CAs to trust. `None` trusts those in `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else
    /// the system's.
    pub ca_file: Option<PathBuf>,
    /// The client's certificate and its private key.
    pub client: Option<(PathBuf, PathBuf)>,
}

impl Certificates {
    /// Reads the files, so that an error shows before the first connection.
    pub fn check(&self) -> io::Result<()> {
        self.load(&Warnings::default()).map(drop)
    }

    /// Reads the files, and builds a TLS configuration from them.
    fn load(&self, warnings: &Warnings) -> io::Result<ClientConfig> {
        let verifier = match &self.ca_file {
            Some(file) => load_roots(file)?,
            None => load_system_roots(warnings)?,
        };
        let identity = match &self.client {
            Some((certificate, key)) => Some(load_identity(certificate, key)?),
            None => None,
        };

        client_config(verifier, identity, &[]).map_err(io::Error::other)
    }
}

/// Makes the handshakes with the servers of one Redis.
pub struct Tls {
    /// The hosts of the configured URLs.
    hosts: Vec<String>,
    certificates: Certificates,
    /// The loaded certificates, and when they were loaded.
    connector: Mutex<Option<(Instant, TlsConnector)>>,
}

impl Tls {
    pub fn new(hosts: Vec<String>, certificates: Certificates) -> Self {
        Self {
            hosts,
            certificates,
            connector: Mutex::default(),
        }
    }

    /// Returns the names that the certificate of `host` may have.
    ///
    /// A node that a cluster or a Sentinel announces may also have a configured name. Managed
    /// clusters announce addresses, and have one certificate for the name of the whole cluster.
    pub fn accepted_names(&self, host: &str) -> Vec<String> {
        let mut names = vec![host.to_owned()];
        if !self.hosts.iter().any(|configured| configured == host) {
            names.extend_from_slice(&self.hosts);
        }
        names.dedup();
        names
    }

    pub async fn handshake(
        &self,
        socket: TcpStream,
        name: String,
        warnings: &Warnings,
    ) -> io::Result<TlsStream<TcpStream>> {
        let connector = self.connector(warnings)?;
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        connector.connect(name, socket).await
    }

    /// Returns the cached connector, or loads the certificates again if it is older than
    /// `CERTIFICATES_TTL`.
    fn connector(&self, warnings: &Warnings) -> io::Result<TlsConnector> {
        let mut loaded = lock(&self.connector);
        if let Some((loaded_at, connector)) = &*loaded
            && loaded_at.elapsed() < CERTIFICATES_TTL
        {
            return Ok(connector.clone());
        }

        let connector = TlsConnector::from(Arc::new(self.certificates.load(warnings)?));
        *loaded = Some((Instant::now(), connector.clone()));
        Ok(connector)
    }
}

fn file_error(file: &Path, cause: impl std::fmt::Display) -> io::Error {
    io::Error::other(FileError::new(file, cause))
}

fn load_identity(certificate: &Path, key: &Path) -> io::Result<Identity> {
    let chain = read_certificates(certificate).map_err(io::Error::other)?;
    let secret = read_private_key(key).map_err(io::Error::other)?;
    Identity::new(chain, secret).map_err(|why| file_error(key, why))
}

fn load_roots(file: &Path) -> io::Result<Verifier> {
    let trusted = read_certificates(file).map_err(io::Error::other)?;
    let verifier = Verifier::new(Verification::Name, trusted);

    if verifier.skipped() > 0 {
        return Err(file_error(file, "a certificate is malformed"));
    }
    Ok(verifier)
}

/// Loads the system's root certificates. Warns of those that can't be read, and fails if none is
/// left.
fn load_system_roots(warnings: &Warnings) -> io::Result<Verifier> {
    let found = rustls_native_certs::load_native_certs();
    let verifier = Verifier::new(Verification::Name, found.certs);

    if verifier.trusts_none() {
        let cause = found
            .errors
            .first()
            .map_or_else(String::new, |error| format!(" ({error})"));
        return Err(io::Error::other(format!(
            "no root certificate{cause}: set SSL_CERT_FILE"
        )));
    }

    let skipped = verifier.skipped() + found.errors.len();
    if skipped > 0 {
        warnings.warn(
            Topic::Roots,
            format_args!("TLS: root certificates that can't be read are skipped: {skipped}"),
        );
    }

    Ok(verifier)
}
