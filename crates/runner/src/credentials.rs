//! Checks the files with the certificate for clients, and with the keys of their tokens.

use std::path::Path;

use envoy_configuration::run::{Certificate, Keys};
use idempotency_manifest::limits::read;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde_json::Value;

use crate::options::Proxy;

/// Returns the setting whose file Envoy can't use, and why.
pub fn check_files(proxy: &Proxy) -> Result<(), (&'static str, String)> {
    if let Some(certificate) = &proxy.tls {
        check_pair(certificate)?;
    }
    match proxy.tokens.as_ref().map(|tokens| &tokens.keys) {
        Some(Keys::File(path)) => check_key_set(path).map_err(|why| ("jwks", why)),
        Some(Keys::Server { .. }) | None => Ok(()),
    }
}

pub fn check_pair(Certificate { chain, key }: &Certificate) -> Result<(), (&'static str, String)> {
    let wrong = |setting, path: &Path, why: &str| (setting, format!("{}: {why}", path.display()));
    let pem = read(chain).map_err(|error| ("tls_cert", error.0))?;
    let certificates = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.ok().filter(|all| !all.is_empty());
    let certificates =
        certificates.ok_or_else(|| wrong("tls_cert", chain, "expected certificates as PEM"))?;
    let private = PrivateKeyDer::from_pem_slice(&read(key).map_err(|error| ("tls_key", error.0))?)
        .map_err(|_| wrong("tls_key", key, "expected a private key as PEM, without a passphrase"))?;
    match CertifiedKey::from_der(certificates, private, &default_provider()) {
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(wrong("tls_key", key, "it is not the key of the first certificate"))
        }
        // Envoy knows more kinds of keys and certificates than this check.
        Ok(_) | Err(_) => Ok(()),
    }
}

fn check_key_set(path: &Path) -> Result<(), String> {
    let set = serde_json::from_slice::<Value>(&read(path).map_err(|error| error.0)?).unwrap_or_default();
    if set.get("keys").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        return Err(format!(
            "{}: expected a JSON Web Key Set, such as {{\"keys\": [{{\"kty\": …}}]}}",
            path.display()
        ));
    }
    Ok(())
}
