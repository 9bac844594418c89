//! TLS to the server.

use std::path::{Path, PathBuf};

use idempotency_transport::tls::{
    Identity, SettingsError, Verification, Verifier, client_config, read_certificates,
    read_private_key, system_certificates,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::Error;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    pub verification: Verification,
    /// `None` for the CAs of the machine.
    pub ca_file: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// `sslnegotiation=direct`: the handshake begins at once, and must name the protocol.
    pub is_direct: bool,
}

impl Tls {
    /// Reads the certificate files, and builds the driver's TLS connector.
    pub fn connector(&self) -> Result<MakeRustlsConnect, Error> {
        let trusted = match &self.ca_file {
            Some(file) => read_certificates(file).map_err(Error::invalid)?,
            None if self.verification == Verification::None => Vec::new(),
            None => system_certificates(),
        };
        let identity = match (&self.certificate, &self.key) {
            (Some(chain), Some(key)) => Some(read_identity(chain, key)?),
            _ => None,
        };
        let protocols: &[&str] = if self.is_direct { &["postgresql"] } else { &[] };

        let verifier = Verifier::new(self.verification, trusted);
        let config = client_config(verifier, identity, protocols).map_err(tls_error)?;
        Ok(MakeRustlsConnect::new(config))
    }
}

fn read_identity(chain: &Path, key: &Path) -> Result<Identity, Error> {
    let key = read_private_key(key).map_err(Error::invalid)?;
    let chain = read_certificates(chain).map_err(Error::invalid)?;
    Identity::new(chain, key).map_err(tls_error)
}

fn tls_error(why: SettingsError) -> Error {
    Error::invalid(format!("TLS: {why}"))
}
