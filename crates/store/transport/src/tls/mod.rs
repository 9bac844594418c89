//! The provider of TLS, and certificates and keys in PEM files.

mod certificate;
mod client;
mod constraints;
mod fault;
mod verifier;

use std::path::Path;
use std::sync::Arc;

use encoding_rs::{Encoding, UTF_8};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub use self::client::{Identity, SettingsError, advice, client_config};
pub use self::fault::TlsFault;
pub use self::verifier::{Verification, Verifier};
use crate::file::{FileError, read, read_text};

/// Far above any bundle of certificates.
const MAX_KIB: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
#[error(
    "no CA was found: install the package ca-certificates, or name a PEM file in SSL_CERT_FILE"
)]
pub struct NoCaFound;

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative would add a large C library to each build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Makes `provider` the default of the process, for libraries that use that one, such as `reqwest`.
pub fn install_provider() {
    // An error means that it is installed already.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// Fails unless the file has at least one certificate.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    parse_certificates(read_text(file, MAX_KIB)?.as_bytes())
        .ok_or_else(|| FileError::new(file, "expected certificates as PEM"))
}

/// Returns `None` unless the text has at least one certificate.
pub fn parse_certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    parsed.ok().filter(|certificates| !certificates.is_empty())
}

/// The certificates that this machine trusts. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace them.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Like [`system_certificates`], but fails if there is none.
pub fn require_system_certificates() -> Result<Vec<CertificateDer<'static>>, NoCaFound> {
    let certificates = system_certificates();
    if certificates.is_empty() {
        return Err(NoCaFound);
    }
    Ok(certificates)
}

pub fn read_private_key(file: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    // The parser's errors can quote the key.
    PrivateKeyDer::from_pem_slice(read_text(file, MAX_KIB)?.as_bytes())
        .map_err(|_| FileError::new(file, "expected a private key as PEM, without a passphrase"))
}

/// Fails if a PEM file has a flaw that the readers above accept and Envoy doesn't: a byte order
/// mark, or text after the end of a block on the same line.
pub fn check_for_envoy(file: &Path) -> Result<(), FileError> {
    let bytes = read(file, MAX_KIB)?;

    // Envoy skips whatever precedes the first block, so a mark of UTF-8 is harmless there.
    if bytes.starts_with("\u{feff}-----".as_bytes())
        || Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8)
    {
        return Err(FileError::new(
            file,
            "line 1: Envoy can't read a byte order mark: save the file as UTF-8 without one",
        ));
    }

    match String::from_utf8_lossy(&bytes)
        .lines()
        .position(has_text_after_end)
    {
        Some(at) => Err(FileError::new(
            file,
            format_args!(
                "line {}: a line break is missing after -----END …-----",
                at + 1
            ),
        )),
        None => Ok(()),
    }
}

/// Whether a line goes on after `-----END …-----`, as it does if two files were joined without a
/// line break.
fn has_text_after_end(line: &str) -> bool {
    line.strip_prefix("-----END ")
        .and_then(|rest| rest.split_once("-----"))
        .is_some_and(|(_, after)| !after.trim().is_empty())
}
