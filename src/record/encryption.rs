//! Protects records from readers of the store: it encrypts stored responses and labels, and
//! computes fingerprints with a secret key.
//!
//! To seal is to encrypt and authenticate, and to open is to decrypt.
//! A sealed response is bound to its key and request, and fails to decrypt elsewhere. Unsealed
//! records and both fingerprint forms are accepted, so settings can change while requests run.

use std::fmt;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{AeadInOut as _, KeyInit};
use hmac::{Hmac, Mac as _};
use sha2::Sha256;

use crate::clock::Timestamp;
use crate::config::EncryptionConfig;
use crate::record::codec::{
    DecodeError, EMPTY, FORMAT_VERSION, ResponseEncoder, StoredResponse, encode_sealed_in_place,
    is_sealed, status_and_origin,
};
use crate::record::compression::compressed_status;
use crate::record::{ClaimRef, Owner};
use crate::request::fingerprint::{Fingerprint, Plain};
use crate::request::key::{StoreKey, parse_hex};

const NONCE_BYTES: usize = 24;
/// The bytes that a seal adds at most: the header, the nonce, a key's id and the tag.
const MAX_SEAL_BYTES: usize = 192;

/// A sealed label is this, the id of its key, a colon, and the claim's owner and the ciphertext in
/// base64. No JSON begins so.
const SEALED_LABEL: &str = "sealed:";

/// The two labels of an unfinished or failed record that may be sealed. The number is the last byte
/// of the label's nonce. A response's nonce ends with zero, so they never collide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabelPart {
    /// The labels of the request.
    Request = 1,
    /// The beginning of the service's error response.
    Error = 2,
}

/// The keys of one plugin configuration. Without any, nothing is sealed.
#[derive(Default)]
pub struct Encryption {
    keys: Vec<(String, XChaCha20Poly1305)>,
    /// The index of the encryption key. If `None`, new records are unsealed and fingerprints
    /// unkeyed.
    seals_with: Option<usize>,
    hashing: Option<Hmac<Sha256>>,
}

/// Why a kept response can't be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenError {
    /// The response is marked as sealed, but its format is unknown.
    Unreadable(DecodeError),
    /// The key is missing, the response was changed, or the seal belongs to another record.
    Sealed {
        /// The response's status, which is not sealed.
        status: u16,
    },
}

impl Encryption {
    /// Takes the keys from the environment variables that the configuration names.
    ///
    /// # Errors
    /// Names the variable that lacks a valid key.
    pub fn load(
        config: &EncryptionConfig,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut keys = Vec::with_capacity(config.keys.len());
        for key in &config.keys {
            let secret = read_secret(&key.env, &variable)?;
            keys.push((key.id.clone(), XChaCha20Poly1305::new(&secret.into())));
        }
        let seals_with = keys
            .iter()
            .position(|(id, _)| Some(id) == config.seal_with.as_ref());

        let hash_key = read_secret(&config.hash_key_env, &variable)?;
        let hashing = <Hmac<Sha256> as KeyInit>::new_from_slice(&hash_key).ok();

        Ok(Self {
            keys,
            seals_with,
            hashing,
        })
    }

    /// Whether new responses and labels are encrypted.
    pub(crate) const fn is_sealing(&self) -> bool {
        self.seals_with.is_some()
    }

    /// Returns the fingerprint for a new record: an HMAC of `plain` if new records are sealed, and
    /// otherwise `plain` itself.
    #[must_use]
    pub fn fingerprint(&self, plain: Plain) -> Fingerprint {
        if self.seals_with.is_some() {
            self.keyed(plain)
        } else {
            plain.as_hashed(*plain.bytes())
        }
    }

    /// Whether `found` is the keyed or unkeyed fingerprint of `plain`.
    #[must_use]
    pub fn is_of(&self, found: Fingerprint, plain: Plain) -> bool {
        found == plain.as_hashed(*plain.bytes()) || found == self.keyed(plain)
    }

    /// Computes the fingerprint as an HMAC of the plain hash, or leaves that as it is without a
    /// hash key. A reader of the store could guess a small body from its plain hash.
    fn keyed(&self, plain: Plain) -> Fingerprint {
        let Some(hashing) = &self.hashing else {
            return plain.as_hashed(*plain.bytes());
        };

        let mac = hashing.clone().chain_update(plain.bytes()).finalize();
        plain.as_hashed(mac.into_bytes().into())
    }

    /// Encrypts an encoded response for the record of `claim`. Without a sealing key, returns it
    /// unchanged.
    ///
    /// The nonce is the claim's owner and the time, which is unique because a claim ends only once.
    #[must_use]
    pub fn seal(&self, claim: &ClaimRef, mut response: Vec<u8>, now: Timestamp) -> Vec<u8> {
        let Some((id, cipher)) = self.sealing_key() else {
            return response;
        };
        // A bare status needs no encryption.
        if response.len() <= EMPTY {
            return response;
        }

        let status = compressed_status(&response)
            .unwrap_or_else(|| StoredResponse::decode(&response).map_or(0, |stored| stored.status));

        let mut nonce = [0; NONCE_BYTES];
        let (owner, time) = nonce.split_at_mut(claim.owner.bytes().len());
        owner.copy_from_slice(claim.owner.bytes());
        time.copy_from_slice(&now.as_millis().to_le_bytes());

        let associated = associated_data(&claim.key, &claim.fingerprint, status);
        response.reserve_exact(MAX_SEAL_BYTES);
        let sealed = match cipher.encrypt_in_place(&nonce.into(), &associated, &mut response) {
            Ok(()) => encode_sealed_in_place(status, &[&nonce, id.as_bytes()].concat(), response),
            Err(_) => ResponseEncoder::tombstone(status, []),
        };
        sealed.unwrap_or_default()
    }

    /// Decrypts a record's response. An unsealed response is returned unchanged.
    ///
    /// # Errors
    /// [`OpenError`]: its seal can't be opened.
    pub fn open(
        &self,
        key: &StoreKey,
        fingerprint: &Fingerprint,
        mut response: Vec<u8>,
    ) -> Result<Vec<u8>, OpenError> {
        let head = status_and_origin(&response);
        // The sealed flag is not authenticated, so a seal is also recognised by its nonce. That
        // ends with the high byte of a time, zero, which no `Origin` header can contain.
        let has_nonce = head.is_some_and(|(_, origin)| origin.get(NONCE_BYTES - 1) == Some(&0));
        if !is_sealed(&response) && !has_nonce {
            return Ok(response);
        }

        let stored = StoredResponse::decode(&response).map_err(|why| match head {
            Some((status, _)) => OpenError::Sealed { status },
            None => OpenError::Unreadable(why),
        })?;
        let status = stored.status;
        let ciphertext_at = response.len() - stored.body.map_or(0, <[u8]>::len);
        let (nonce, cipher) = stored
            .seal
            .and_then(|seal| self.nonce_and_cipher(seal))
            .ok_or(OpenError::Sealed { status })?;

        response.drain(..ciphertext_at);
        let associated = associated_data(key, fingerprint, status);
        match cipher.decrypt_in_place(&nonce.into(), &associated, &mut response) {
            Ok(()) => Ok(response),
            Err(_) => Err(OpenError::Sealed { status }),
        }
    }

    /// Encrypts a label's JSON for the record under `key`. Returns it unchanged without a sealing
    /// key, and empty if encryption fails.
    ///
    /// The nonce consists of `owner` and `part`, so an owner must seal each part only once.
    #[must_use]
    pub fn seal_label(
        &self,
        key: &StoreKey,
        owner: &Owner,
        part: LabelPart,
        json: String,
    ) -> String {
        let Some((id, cipher)) = self.sealing_key() else {
            return json;
        };

        let nonce = label_nonce(owner.bytes(), part);
        let mut text = json.into_bytes();
        if cipher
            .encrypt_in_place(&nonce.into(), key.bytes(), &mut text)
            .is_err()
        {
            return String::new();
        }

        let encoded = BASE64_STANDARD_NO_PAD.encode([owner.bytes().as_slice(), &text].concat());
        format!("{SEALED_LABEL}{id}:{encoded}")
    }

    /// Returns a stored label's JSON; `None` if its key is missing, it was changed, or it is
    /// another record's.
    #[must_use]
    pub fn open_label(&self, key: &StoreKey, part: LabelPart, stored: &str) -> Option<String> {
        let Some(sealed) = stored.strip_prefix(SEALED_LABEL) else {
            return Some(stored.to_owned());
        };

        let (id, encoded) = sealed.rsplit_once(':')?;
        let (_, cipher) = self.keys.iter().find(|(known, _)| known == id)?;
        let bytes = BASE64_STANDARD_NO_PAD.decode(encoded).ok()?;
        let (owner, text) = bytes.split_first_chunk()?;

        let mut text = text.to_vec();
        cipher
            .decrypt_in_place(&label_nonce(owner, part).into(), key.bytes(), &mut text)
            .ok()?;
        String::from_utf8(text).ok()
    }

    /// The id and the cipher of the key that seals new records.
    fn sealing_key(&self) -> Option<&(String, XChaCha20Poly1305)> {
        self.keys.get(self.seals_with?)
    }

    /// Splits a response's seal into its nonce and the cipher of the key that it names.
    fn nonce_and_cipher(&self, seal: &[u8]) -> Option<([u8; NONCE_BYTES], &XChaCha20Poly1305)> {
        let (nonce, id) = seal.split_first_chunk::<NONCE_BYTES>()?;
        let (_, cipher) = self.keys.iter().find(|(known, _)| known.as_bytes() == id)?;
        Some((*nonce, cipher))
    }
}

/// Reads a key from the environment variable `name`.
fn read_secret(name: &str, variable: impl Fn(&str) -> Option<String>) -> Result<[u8; 32], String> {
    let secret = variable(name).and_then(|text| parse_hex(text.trim_ascii().as_bytes()));
    secret.ok_or_else(|| {
        format!(
            "protect: the environment variable {name} has no key, expected 64 hexadecimal digits in lower case. \
             Set it in the environment in which the program starts. If records were written with this variable, use \
             the same key, or their retries are refused. Otherwise `openssl rand -hex 32` makes a key. The Wasm module \
             gets only the variables that vm_config.environment_variables lists"
        )
    })
}

/// Builds a label's nonce from the claim's owner and the number of the `part`.
fn label_nonce(owner: &[u8; 16], part: LabelPart) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    let (start, end) = nonce.split_at_mut(owner.len());
    start.copy_from_slice(owner);
    end.copy_from_slice(&(part as u64).to_be_bytes());
    nonce
}

/// The id of the key that a stored label was sealed with.
#[must_use]
pub fn label_sealed_with(stored: &str) -> Option<&str> {
    let (id, _) = stored.strip_prefix(SEALED_LABEL)?.rsplit_once(':')?;
    Some(id)
}

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encryption({} keys)", self.keys.len())
    }
}

/// The id of the key that a response was sealed with.
#[must_use]
pub fn sealed_with(response: &StoredResponse<'_>) -> Option<String> {
    let id = response.seal?.get(NONCE_BYTES..)?;
    Some(String::from_utf8_lossy(id).into_owned())
}

/// Returns the associated data that binds a seal to its record.
fn associated_data(key: &StoreKey, fingerprint: &Fingerprint, status: u16) -> Vec<u8> {
    [
        &[FORMAT_VERSION],
        &status.to_le_bytes()[..],
        key.bytes(),
        fingerprint.bytes(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SealKey;
    use crate::request::key::hex;

    /// The key named `a` is 32 bytes 0x0a, and so on.
    fn protection(keys: &[&str], seal_with: Option<&str>) -> Encryption {
        let key = |id: &&str| SealKey {
            id: (*id).to_owned(),
            env: (*id).to_owned(),
        };
        let config = EncryptionConfig {
            keys: keys.iter().map(key).collect(),
            seal_with: seal_with.map(str::to_owned),
            hash_key_env: "b".to_owned(),
        };
        Encryption::load(&config, |name| Some(format!("0{name}").repeat(32))).unwrap()
    }

    fn claim_ref(protection: &Encryption) -> ClaimRef {
        ClaimRef {
            key: StoreKey::from_bytes([1; 32]),
            owner: Owner::from_bytes([3; 16]),
            fingerprint: protection.fingerprint(Plain::from_bytes([2; 32])),
            attempt: 1,
        }
    }

    fn response() -> Vec<u8> {
        let mut encoder = ResponseEncoder::begin(201, [], None).unwrap();
        encoder.push(b"paid");
        encoder.finish()
    }

    /// Made by another program, which gives the test vector of draft-irtf-cfrg-xchacha-03, too.
    const SEALED: &str = "0102c90000001900000026000000000000000303030303030303030303030303030388130000000000006196166fe049feb93d\
                          da92eb4a7e10d5ce28727587fcdc533501ec091ff42af5c5720fac199e2d";
    const KEYED: &str = "0ae30d86e509e8e269a2a5788133e57bea4d1c89496597a31ef12f391238d63f";

    #[test]
    fn the_format_of_this_version_is_frozen() {
        let protection = protection(&["a"], Some("a"));
        let claim_ref = claim_ref(&protection);
        assert_eq!(hex(claim_ref.fingerprint.bytes()), KEYED);
        let sealed = protection.seal(&claim_ref, response(), Timestamp::from_millis(5000));
        assert_eq!(hex(&sealed), SEALED);
        assert_eq!(
            protection.open(&claim_ref.key, &claim_ref.fingerprint, sealed),
            Ok(response())
        );
    }

    #[test]
    fn a_sealed_response_opens_only_unchanged_under_its_own_record() {
        let protection = protection(&["a"], Some("a"));
        let claim_ref = claim_ref(&protection);
        let sealed = protection.seal(&claim_ref, response(), Timestamp::from_millis(5000));

        let other = Fingerprint::from_bytes([2; 32]);
        let refused = Err(OpenError::Sealed { status: 201 });
        assert_eq!(
            protection.open(&claim_ref.key, &other, sealed.clone()),
            refused
        );
        assert_eq!(
            protection.open(
                &StoreKey::from_bytes([9; 32]),
                &claim_ref.fingerprint,
                sealed.clone()
            ),
            refused
        );

        // No bit can change. Only a change in the first byte hides that the response is sealed.
        for at in 0..sealed.len() {
            for bit in 0..8 {
                let mut changed = sealed.clone();
                changed[at] ^= 1 << bit;
                let opened = protection.open(&claim_ref.key, &claim_ref.fingerprint, changed);
                let is_known = matches!(opened, Err(OpenError::Sealed { .. }));
                assert!(
                    opened.is_err() && is_known == (at > 0),
                    "bit {bit} of byte {at}"
                );
            }
        }
    }

    #[test]
    fn a_sealed_label_opens_only_as_its_own_part_of_its_own_record() {
        let sealing = protection(&["a"], Some("a"));
        let ClaimRef { key, owner, .. } = claim_ref(&sealing);
        let json = r#"{"key":"k-1"}"#;
        let sealed = sealing.seal_label(&key, &owner, LabelPart::Request, json.to_owned());

        // libsodium gives the same.
        assert_eq!(
            sealed,
            "sealed:a:AwMDAwMDAwMDAwMDAwMDAwAXo+xMCk3gQSHMLT9BJRyyqtjS0yiSJn68kWk1"
        );
        assert_eq!(label_sealed_with(&sealed), Some("a"));

        // A filter that seals nothing itself opens the label if it has the key.
        assert_eq!(
            protection(&["c", "a"], None)
                .open_label(&key, LabelPart::Request, &sealed)
                .unwrap(),
            json
        );

        assert_eq!(sealing.open_label(&key, LabelPart::Error, &sealed), None);
        assert_eq!(
            sealing.open_label(&StoreKey::from_bytes([9; 32]), LabelPart::Request, &sealed),
            None
        );
        assert_eq!(
            protection(&["c"], None).open_label(&key, LabelPart::Request, &sealed),
            None
        );

        // A label that is not sealed is read as it is.
        assert_eq!(
            sealing.open_label(&key, LabelPart::Request, json).unwrap(),
            json
        );
    }

    #[test]
    fn a_response_without_anything_to_hide_is_not_sealed() {
        let protection = protection(&["a"], Some("a"));
        let bare = ResponseEncoder::tombstone(204, []).unwrap();
        assert_eq!(
            protection.seal(&claim_ref(&protection), bare.clone(), Timestamp::default()),
            bare
        );
    }

    #[test]
    fn a_variable_without_a_key_is_named_and_nothing_of_its_value_is() {
        let config = EncryptionConfig {
            keys: vec![SealKey {
                id: "a".to_owned(),
                env: "KEY_A".to_owned(),
            }],
            seal_with: None,
            hash_key_env: "KEY_H".to_owned(),
        };

        for value in [
            "",
            "s3cret",
            &"0".repeat(63),
            &"g".repeat(64),
            &"+1".repeat(32),
            &"0".repeat(66),
        ] {
            let error = Encryption::load(&config, |_| Some(value.to_owned())).unwrap_err();
            assert!(
                error.contains("KEY_A") && (value.is_empty() || !error.contains(value)),
                "{error}"
            );
        }

        assert!(Encryption::load(&config, |_| None).is_err());
    }
}
