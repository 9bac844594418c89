//! The TLS settings of a client, and advice for a handshake that fails.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};

use super::fault::TlsFault;
use super::verifier::Verifier;
use super::{parse_certificates, provider};

/// The kinds of keys that the provider has.
const SUPPORTED_KEYS: &str = "RSA with at least 2,048 bits, P-256, P-384 or Ed25519";

/// Why a client's settings can't be built. No message quotes a key.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("the client's key is not supported: use {SUPPORTED_KEYS}")]
    UnsupportedKey,
    #[error("expected a certificate and a key without a password, in PEM format")]
    NotPem,
    #[error("{0}")]
    Rustls(rustls::Error),
}

/// A client's certificate chain and private key.
pub struct Identity(CertifiedKey);

impl Identity {
    /// Fails if the key is not supported, or is known not to be that of the certificate.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, SettingsError> {
        let key = provider()
            .key_provider
            .load_private_key(key)
            .map_err(|_| SettingsError::UnsupportedKey)?;
        let certified = CertifiedKey::new(chain, key);

        // rustls can't compare a key with a certificate of version 1, which the server may well
        // accept.
        match certified.keys_match() {
            Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                Err(SettingsError::Rustls(error))
            }
            _ => Ok(Self(certified)),
        }
    }

    /// Like [`Self::new`], from the content of PEM files.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, SettingsError> {
        let chain = parse_certificates(chain).ok_or(SettingsError::NotPem)?;
        // The parser's errors can quote the key.
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| SettingsError::NotPem)?;
        Self::new(chain, key)
    }
}

/// Builds a client's settings. `protocols` are the names that it offers by ALPN.
pub fn client_config(
    verifier: Verifier,
    identity: Option<Identity>,
    protocols: &[&str],
) -> Result<ClientConfig, SettingsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(SettingsError::Rustls)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let mut config = match identity {
        Some(Identity(key)) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols
        .iter()
        .map(|name| name.as_bytes().to_vec())
        .collect();
    Ok(config)
}

/// What follows an error of rustls whose name doesn't tell its cause. It is empty for any other.
/// `faults` are those of all attempts to reach one server.
pub fn advice(faults: &[TlsFault]) -> String {
    if faults.contains(&TlsFault::HandshakeFailure) {
        format!(
            ": the server may have a key that is not supported, such as P-521. Use {SUPPORTED_KEYS}"
        )
    } else if faults.contains(&TlsFault::UnsupportedSignature) {
        format!(
            ": its CA has a key or a hash that is not supported, such as P-521 or SHA-1. Use {SUPPORTED_KEYS}"
        )
    } else if faults.contains(&TlsFault::CaAsServer) {
        ": the server's certificate is that of a CA. If it is self-signed, trust that very file"
            .to_owned()
    } else if faults.contains(&TlsFault::NameNotPermitted) {
        ": the name constraints of its CA don't permit the server's name. Use a certificate from a CA that may sign for that name".to_owned()
    } else if faults.contains(&TlsFault::UnsupportedVersion) {
        ": a certificate of X.509 version 1 can't be checked against its CA. Sign it again with a subjectAltName".to_owned()
    } else {
        String::new()
    }
}
