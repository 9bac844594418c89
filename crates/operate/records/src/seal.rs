//! Handles encrypted responses. The keys come from the environment variables named in the
//! configuration.

use idempotency::config::EncryptionConfig;
use idempotency::record::encryption::Encryption;
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::{StoreKey, parse_hex};

use crate::Error;
use crate::record::Found;

/// The encryption keys, if the configuration has `protect`.
pub fn keys(protect: Option<&EncryptionConfig>) -> Result<Encryption, Error> {
    let Some(protect) = protect else {
        return Ok(Encryption::default());
    };
    Encryption::load(protect, |name| std::env::var(name).ok()).map_err(Error::invalid)
}

/// Loads those encryption keys that the environment has, and skips the others. The result is only
/// for `reveal_labels`: it encrypts nothing, and its hashes are wrong.
pub fn label_keys(protect: Option<&EncryptionConfig>) -> Encryption {
    let Some(mut protect) = protect.cloned() else {
        return Encryption::default();
    };

    let variable = |name: &str| {
        std::env::var(name)
            .ok()
            .filter(|text| parse_hex(text.trim_ascii().as_bytes()).is_some())
    };
    protect.keys.retain(|key| variable(&key.env).is_some());
    protect.seal_with = None;

    // Labels don't need the key for fingerprints, so any other stands in for it.
    let Some(first) = protect.keys.first() else {
        return Encryption::default();
    };
    protect.hash_key_env = first.env.clone();

    Encryption::load(&protect, variable).unwrap_or_default()
}

/// Decrypts a sealed response in place.
pub fn reveal(found: &mut Found, keys: &Encryption) -> Result<(), Error> {
    let Some(response) = &found.response else {
        return Ok(());
    };

    let (key, fingerprint) = identity(found)?;
    let opened = keys
        .open(&key, &fingerprint, response.clone())
        .map_err(|_| {
            Error::invalid(
                "the response can't be decrypted with the keys in protect.keys of --config",
            )
        })?;

    found.response = Some(opened);
    Ok(())
}

/// Decrypts the labels for which `keys` has the key. The others stay sealed.
pub fn reveal_labels(found: &mut Found, keys: &Encryption) {
    if found.labels.sealed_with().is_some()
        && let Ok((key, _)) = identity(found)
    {
        found.labels.reveal(&key, keys);
    }
}

/// Returns the key and fingerprint that a sealed response is bound to.
pub fn identity(found: &Found) -> Result<(StoreKey, Fingerprint), Error> {
    let key = found
        .name
        .as_bytes()
        .last_chunk::<64>()
        .and_then(|digits| parse_hex(digits));
    let fingerprint = parse_hex(found.fingerprint.as_bytes());

    match (key, fingerprint) {
        (Some(key), Some(fingerprint)) => Ok((
            StoreKey::from_bytes(key),
            Fingerprint::from_bytes(fingerprint),
        )),
        _ => Err(Error::refused(
            "the record's name or fingerprint is not one of the filter's",
        )),
    }
}
