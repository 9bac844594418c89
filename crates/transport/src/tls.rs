//! The provider of TLS, and certificates and keys in PEM files. Each error is a message that names the file.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::file::{BYTE_ORDER_MARK, read, read_text, wrong};

/// Far above any bundle of certificates.
const MAX_KIB: usize = 64 * 1024;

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
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&read_text(file, MAX_KIB)?).collect();
    found
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or_else(|| wrong(file, "expected certificates as PEM"))
}

pub fn read_private_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    // The parser's errors can quote the key.
    PrivateKeyDer::from_pem_slice(&read_text(file, MAX_KIB)?)
        .map_err(|_| wrong(file, "expected a private key as PEM, without a passphrase"))
}

/// Fails at PEM that the readers above accept, and Envoy's doesn't.
pub fn check_for_envoy(file: &Path) -> Result<(), String> {
    let bytes = read(file, MAX_KIB)?;
    if bytes
        .strip_prefix(BYTE_ORDER_MARK)
        .is_some_and(|rest| rest.starts_with(b"-----"))
    {
        return Err(wrong(
            file,
            "line 1: Envoy can't read a byte order mark: save the file as UTF-8 without one",
        ));
    }
    let is_joined = |line: &str| {
        line.strip_prefix("-----END ")
            .and_then(|rest| rest.split_once("-----"))
            .is_some_and(|(_, after)| !after.trim().is_empty())
    };
    match String::from_utf8_lossy(&bytes).lines().position(is_joined) {
        Some(at) => Err(wrong(
            file,
            format_args!(
                "line {}: a line break is missing after -----END …-----",
                at + 1
            ),
        )),
        None => Ok(()),
    }
}
