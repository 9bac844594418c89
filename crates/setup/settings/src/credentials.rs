//! Checks the files with the certificate for clients, and with the keys of their tokens.

use std::path::Path;

use envoy_templates::run::{Certificate, Keys};
use idempotency_transport::file::{FileError, read_text};
use idempotency_transport::tls::{check_for_envoy, provider, read_certificates, read_private_key};
use serde_json::Value;
use x509_cert::der::oid::db::rfc5912::{
    ID_EC_PUBLIC_KEY, RSA_ENCRYPTION, SECP_256_R_1, SECP_384_R_1, SECP_521_R_1,
};
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::spki::SubjectPublicKeyInfoOwned as PublicKey;

use crate::invalid_option::InvalidOption;
use crate::proxy::Proxy;

/// Room for thousands of keys.
const MAX_KEY_SET_KIB: usize = 4096;
/// A key of RSA with 2,048 bits has more than these.
const SHORT_RSA_BYTES: usize = 256;

/// Fails at a file that Envoy can't use.
pub fn check_files(proxy: &Proxy) -> Result<(), InvalidOption> {
    if let Some(certificate) = &proxy.tls {
        check_pair(certificate)?;
    }

    match proxy.tokens.as_ref().map(|tokens| &tokens.keys) {
        Some(Keys::File(path)) => read_key_set(path)
            .map(drop)
            .map_err(|why| InvalidOption::new("jwks", why)),
        Some(Keys::Server { .. }) | None => Ok(()),
    }
}

/// Fails unless Envoy can read the certificate chain and the private key, and, as far as can be
/// told, they belong together.
pub fn check_pair(Certificate { chain, key }: &Certificate) -> Result<(), InvalidOption> {
    let public = read_public_key(chain).map_err(|why| InvalidOption::new("tls_cert", why))?;
    let private = check_for_envoy(key)
        .and_then(|()| read_private_key(key))
        .map_err(|why| InvalidOption::new("tls_key", why))?;

    // Envoy knows more kinds of keys and certificates than this check.
    if let Ok(private) = provider().key_provider.load_private_key(private)
        && let Some(of_private) = private.public_key()
        && let Some(public) = public
        && let Ok(of_certificate) = public.to_der()
        && of_certificate != of_private.as_ref()
    {
        let why = format!(
            "{}: it is not the key of the first certificate",
            key.display()
        );
        return Err(InvalidOption::new("tls_key", why));
    }

    Ok(())
}

/// The public key of the first certificate, or `None` if that certificate can't be parsed.
fn read_public_key(chain: &Path) -> Result<Option<PublicKey>, FileError> {
    check_for_envoy(chain)?;
    let certificates = read_certificates(chain)?;
    let first = certificates
        .first()
        .and_then(|der| x509_cert::Certificate::from_der(der).ok());
    let Some(first) = first else { return Ok(None) };

    let public = first.tbs_certificate().subject_public_key_info().clone();
    if !is_for_envoy(&public) {
        let why = "Envoy needs a key of RSA with at least 2,048 bits, or of P-256, P-384 or P-521";
        return Err(FileError::new(chain, why));
    }

    Ok(Some(public))
}

/// Returns whether Envoy accepts a certificate with this kind and size of key.
fn is_for_envoy(key: &PublicKey) -> bool {
    let curve = key
        .algorithm
        .parameters
        .as_ref()
        .and_then(|parameters| parameters.decode_as().ok());

    match key.algorithm.oid {
        RSA_ENCRYPTION => key.subject_public_key.raw_bytes().len() > SHORT_RSA_BYTES,
        ID_EC_PUBLIC_KEY => {
            curve.is_some_and(|curve| [SECP_256_R_1, SECP_384_R_1, SECP_521_R_1].contains(&curve))
        }
        _ => false,
    }
}

/// The text of a JSON Web Key Set, as Envoy can read it.
pub fn read_key_set(path: &Path) -> Result<String, FileError> {
    let text = read_text(path, MAX_KEY_SET_KIB)?;

    let set = serde_json::from_str::<Value>(&text).unwrap_or_default();
    let keys = set.get("keys").and_then(Value::as_array);
    if !keys.is_some_and(|keys| keys.iter().any(is_whole_key)) {
        let why =
            r#"expected a JSON Web Key Set, such as {"keys": [{"kty": "RSA", "n": …, "e": …}]}"#;
        return Err(FileError::new(path, why));
    }

    Ok(text)
}

/// Whether a key has the fields that its type needs: RFC 7518 section 6, and RFC 8037.
fn is_whole_key(key: &Value) -> bool {
    let needed: &[&str] = match key.get("kty").and_then(Value::as_str) {
        Some("RSA") => &["n", "e"],
        Some("EC") => &["x", "y"],
        Some("OKP") => &["crv", "x"],
        Some("oct") => &["k"],
        Some(_) | None => return false,
    };

    needed
        .iter()
        .all(|name| key.get(name).is_some_and(Value::is_string))
}
