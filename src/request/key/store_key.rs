//! The name of a record in every store. Its derivation never changes, because records outlive a
//! release.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};

use sha2::{Digest, Sha256};

use super::grammar::IdempotencyKey;
use crate::config::{Mode, Rule};
use crate::encoding::framing::update_framed;
use crate::encoding::hex_text::{ShortHex, hex};
use crate::request::caller::Caller;
use crate::request::scope::ScopeValues;

/// The domain separator for store keys. It must change with the framing.
const STORE_KEY_DOMAIN: &[u8] = b"envoy-idempotency store key 1";

const REDIRECT_DOMAIN: &[u8] = b"envoy-idempotency redirect 1";

/// Configured namespaces have no control characters, so shadow keys can't collide with them.
const SHADOW_NAMESPACE: &str = "\u{1}shadow:";

/// A record's key: SHA-256 over length-prefixed namespace, scope parts and key.
///
/// Hashing prevents injection and keeps caller names and keys out of the store.
#[derive(Clone, Copy)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct StoreKey {
    hash: [u8; 32],
    /// Ignored in comparisons, because it is unknown for keys read from a store.
    caller: Caller,
}

impl StoreKey {
    /// Derives the store key from namespace, scope and key.
    #[must_use]
    pub fn derive(namespace: &str, scope: &ScopeValues, key: &IdempotencyKey) -> StoreKey {
        let mut hasher = Sha256::new();
        update_framed(&mut hasher, STORE_KEY_DOMAIN);
        update_framed(&mut hasher, namespace.as_bytes());
        hasher.update(scope.framed());
        update_framed(&mut hasher, key.as_bytes());
        StoreKey {
            hash: hasher.finalize().into(),
            caller: Caller::from_scope(scope),
        }
    }

    /// Derives the store key under a rule. Shadow mode uses a separate namespace.
    #[must_use]
    pub fn under(rule: &Rule, scope: &ScopeValues, key: &IdempotencyKey) -> StoreKey {
        Self::derive(&namespace_of(rule), scope, key)
    }

    /// Derives the key that stores the redirect for the fingerprint `request`. The redirected
    /// request uses the original key.
    #[doc(hidden)]
    #[must_use]
    pub fn for_redirect(&self, request: &[u8; 32]) -> StoreKey {
        let mut hasher = Sha256::new();
        update_framed(&mut hasher, REDIRECT_DOMAIN);
        update_framed(&mut hasher, &self.hash);
        update_framed(&mut hasher, request);
        StoreKey {
            hash: hasher.finalize().into(),
            ..*self
        }
    }

    /// Wraps an existing hash, with an unknown caller.
    #[must_use]
    pub fn from_bytes(hash: [u8; 32]) -> StoreKey {
        StoreKey {
            hash,
            caller: Caller::UNKNOWN,
        }
    }

    /// Returns the same key, counted against the quotas of `caller`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_caller(self, caller: Caller) -> StoreKey {
        StoreKey { caller, ..self }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn caller(&self) -> Caller {
        self.caller
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.hash
    }

    /// The whole hash in 64 lower-case hexadecimal digits.
    #[must_use]
    pub fn hex(&self) -> String {
        hex(&self.hash)
    }

    /// The first 8 digits of [`hex`](Self::hex), which logs show.
    #[must_use]
    pub fn short_hex(&self) -> ShortHex {
        ShortHex::from_hash(&self.hash)
    }

    /// Returns the first 16 bytes, which identify a table entry.
    #[doc(hidden)]
    #[must_use]
    pub fn tag(&self) -> [u8; 16] {
        self.hash.first_chunk().copied().unwrap_or_default()
    }
}

/// Returns the namespace of the rule's records and marks.
pub(super) fn namespace_of(rule: &Rule) -> Cow<'_, str> {
    match rule.mode {
        Mode::Shadow => [SHADOW_NAMESPACE, &rule.namespace].concat().into(),
        Mode::Enforce | Mode::Off => rule.namespace.as_str().into(),
    }
}

impl PartialEq for StoreKey {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl Eq for StoreKey {}

impl PartialOrd for StoreKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for StoreKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.hash.cmp(&other.hash)
    }
}

impl Hash for StoreKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

impl fmt::Debug for StoreKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreKey({})", self.short_hex())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{KeyFormat, KeyPolicy, KeySyntax, Scope, ScopePart};
    use crate::request::policy::fixture;
    use crate::request::scope::resolve_scope;

    fn key(value: &str) -> IdempotencyKey {
        let policy = KeyPolicy {
            max_length: 255,
            format: KeyFormat::Any,
            syntax: KeySyntax::Lenient,
        };
        IdempotencyKey::from_value(value.as_bytes(), &policy).unwrap()
    }

    fn constant_scope(values: &[&str]) -> ScopeValues {
        let mut rule = fixture::rule();
        rule.scope = Scope::Parts(
            values
                .iter()
                .map(|value| ScopePart::Constant((*value).to_owned()))
                .collect(),
        );
        resolve_scope(&rule, &fixture::Request::new().head()).unwrap()
    }

    #[test]
    fn store_keys_differ_where_namespace_scope_or_key_does() {
        let derived = [
            StoreKey::derive("", &constant_scope(&["a"]), &key("ord.1")),
            StoreKey::derive("", &constant_scope(&["a"]), &key("ord.2")),
            StoreKey::derive("n", &constant_scope(&["a"]), &key("ord.1")),
            StoreKey::derive("", &constant_scope(&["a", "b"]), &key("ord.1")),
            StoreKey::derive("", &constant_scope(&["ab"]), &key("ord.1")),
            StoreKey::derive("", &constant_scope(&["b", "a"]), &key("ord.1")),
            StoreKey::derive("", &constant_scope(&["a"]), &key("aord.1")),
            StoreKey::derive("a", &constant_scope(&["a"]), &key("ord.1")),
        ];
        for (at, one) in derived.iter().enumerate() {
            assert_eq!(
                derived.iter().filter(|other| *other == one).count(),
                1,
                "number {at}"
            );
        }
    }

    /// Whatever the key, the store sees hexadecimal digits.
    /// See nicolasff/webdis#25 and biocore/redbiom#88.
    #[test]
    fn a_store_key_is_a_fixed_hash_in_hexadecimal() {
        let store_key = StoreKey::derive("", &constant_scope(&["tenant-a"]), &key("a/b?c#d%+:*"));
        let hex = store_key.hex();
        assert_eq!(hex.len(), 64);
        assert!(
            hex.bytes()
                .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        );
        assert_eq!(store_key.short_hex().as_str(), &hex[..8]);
        assert_eq!(format!("{store_key:?}"), format!("StoreKey({})", &hex[..8]));
        assert_eq!(store_key.tag(), store_key.bytes()[..16]);
        assert_eq!(StoreKey::from_bytes(*store_key.bytes()), store_key);
    }

    /// Records outlive a deploy, so what is derived must not change with the code.
    #[test]
    fn the_derivation_of_store_keys_is_frozen() {
        let store_key = StoreKey::derive("ns", &constant_scope(&["tenant-a"]), &key("k"));
        let mut input = Vec::new();
        for piece in [STORE_KEY_DOMAIN, b"ns"] {
            input.extend((piece.len() as u64).to_le_bytes());
            input.extend(piece);
        }
        input.push(1);
        input.extend(1_u64.to_le_bytes());
        input.push(6);
        input.extend(0_u64.to_le_bytes());
        input.extend(b"\x08\0\0\0\0\0\0\0tenant-a\x01\0\0\0\0\0\0\0k");
        assert_eq!(store_key.bytes()[..], Sha256::digest(&input)[..]);
        assert_eq!(store_key.short_hex().as_str(), "8e9650ff");
    }
}
