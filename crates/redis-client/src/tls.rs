//! Opens TLS connections to Redis, and decides which certificates are trusted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idempotency_transport::tls::{provider, read_certificates, read_private_key};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::lock;
use crate::warnings::{Topic, Warnings};

/// How long the loaded certificates are reused. Loading takes milliseconds, and a replaced file must count without a restart.
const CERTIFICATES_TTL: Duration = Duration::from_secs(1);

/// The PEM files for TLS.
#[derive(Debug, Clone, Default)]
pub struct Certificates {
    /// The only CAs to trust. `None` trusts those in `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else the system's.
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
        let roots = match &self.ca_file {
            Some(file) => load_roots(file)?,
            None => load_system_roots(warnings)?,
        };
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots);

        let Some((certificate, key)) = &self.client else {
            return Ok(config.with_no_client_auth());
        };
        let chain = read_certificates(certificate).map_err(io::Error::other)?;
        let secret = read_private_key(key).map_err(io::Error::other)?;
        config
            .with_client_auth_cert(chain, secret)
            .map_err(|error| file_error(key, error))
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
    /// A node that a cluster or a Sentinel announces may also have a configured name. Managed clusters announce addresses, and have one
    /// certificate for the name of the whole cluster.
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
    io::Error::other(format!("{}: {cause}", file.display()))
}

fn load_roots(file: &Path) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(file).map_err(io::Error::other)? {
        roots
            .add(certificate)
            .map_err(|error| file_error(file, error))?;
    }
    Ok(roots)
}

/// Loads the system's root certificates. Warns of those that can't be read, and fails if none is
/// left.
fn load_system_roots(warnings: &Warnings) -> io::Result<RootCertStore> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (_, invalid) = roots.add_parsable_certificates(found.certs);

    if roots.is_empty() {
        let cause = found
            .errors
            .first()
            .map_or_else(String::new, |error| format!(" ({error})"));
        return Err(io::Error::other(format!(
            "no root certificate{cause}: set SSL_CERT_FILE"
        )));
    }

    let skipped = invalid + found.errors.len();
    if skipped > 0 {
        warnings.warn(
            Topic::Roots,
            format_args!("TLS: root certificates that can't be read are skipped: {skipped}"),
        );
    }

    Ok(roots)
}
