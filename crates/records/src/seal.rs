//! Handles encrypted responses. The keys come from the environment variables named in the configuration.

use idempotency::config::ProtectConfig;
use idempotency::record::encryption::Protection;
use idempotency::request::fingerprint::Fingerprint;
use idempotency::request::key::{StoreKey, parse_hex};

use crate::Error;
use crate::record::Found;

/// The encryption keys, if the configuration has `protect`.
pub fn keys(protect: Option<&ProtectConfig>) -> Result<Protection, Error> {
    let Some(protect) = protect else {
        return Ok(Protection::default());
    };
    Protection::load(protect, |name| std::env::var(name).ok()).map_err(Error::invalid)
}

/// Decrypts a sealed response in place.
pub fn reveal(found: &mut Found, keys: &Protection) -> Result<(), Error> {
    let Some(response) = &found.response else { return Ok(()) };
    let (key, fingerprint) = identity(found)?;
    let opened = keys.open(&key, &fingerprint, response.clone()).map_err(|_| {
        Error::invalid("the response can't be decrypted with the keys in protect.keys of --config")
    })?;
    found.response = Some(opened);
    Ok(())
}

/// Returns the key and fingerprint that a sealed response is bound to.
pub fn identity(found: &Found) -> Result<(StoreKey, Fingerprint), Error> {
    let key = found.redis_key.as_bytes().last_chunk::<64>().and_then(|digits| parse_hex(digits));
    let fingerprint = parse_hex(found.fingerprint.as_bytes());
    key.zip(fingerprint)
        .map(|(key, fingerprint)| (StoreKey::from_bytes(key), Fingerprint::from_bytes(fingerprint)))
        .ok_or_else(|| Error::refused("the record's name or fingerprint is not one of the filter's"))
}
