//! Checks the files with the certificate for clients, and with the keys of their tokens.

use std::path::Path;

use envoy_configuration::run::{Certificate, Keys};
use idempotency_manifest::limits::read;
use idempotency_transport::tls::{provider, read_certificates, read_private_key};
use rustls::sign::CertifiedKey;
use serde_json::Value;

use crate::mistake::Mistake;
use crate::proxy::Proxy;

/// Fails at a file that Envoy can't use.
pub fn check_files(proxy: &Proxy) -> Result<(), Mistake> {
    if let Some(certificate) = &proxy.tls {
        check_pair(certificate)?;
    }
    match proxy.tokens.as_ref().map(|tokens| &tokens.keys) {
        Some(Keys::File(path)) => check_key_set(path).map_err(|why| Mistake::new("jwks", why)),
        Some(Keys::Server { .. }) | None => Ok(()),
    }
}

pub fn check_pair(Certificate { chain, key }: &Certificate) -> Result<(), Mistake> {
    let certificates = read_certificates(chain).map_err(|why| Mistake::new("tls_cert", why))?;
    let private = read_private_key(key).map_err(|why| Mistake::new("tls_key", why))?;
    match CertifiedKey::from_der(certificates, private, &provider()) {
        Err(rustls::Error::InconsistentKeys(_)) => Err(Mistake::new(
            "tls_key",
            format!("{}: it is not the key of the first certificate", key.display()),
        )),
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
