//! The provider of TLS, and certificates and keys in PEM files. Each error is a message that names the file.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::file::{read, wrong};

pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// For a library that takes the provider of the process, as `reqwest` does.
pub fn install_provider() {
    // An error means that it is installed already.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// At least one.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(file)?).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| wrong(file, "expected certificates as PEM"))
}

pub fn read_private_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    // The parser's errors can quote the key.
    PrivateKeyDer::from_pem_slice(&read(file)?)
        .map_err(|_| wrong(file, "expected a private key as PEM, without a passphrase"))
}
