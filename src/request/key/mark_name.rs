//! The name of a [mark](crate::record::mark) in every store. Its derivation never changes, because
//! marks outlive a release.

use std::fmt;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use sha2::{Digest, Sha256};

use super::grammar::IdempotencyKey;
use super::store_key::namespace_of;
use crate::config::Rule;
use crate::encoding::framing::update_framed;
use crate::request::scope::ScopeValues;
use crate::request::variant::Variant;

const MARK_DOMAIN: &[u8] = b"envoy-idempotency mark 1";

/// Stands between the `key_prefix` and the name. A record's key ends in 64 hexadecimal digits, so
/// no release takes a mark for a record.
const TAG: &str = "m:";
/// The length of a name in Base64. With the default prefix, Redis stores the key in 32 bytes.
const TEXT_LENGTH: usize = 22;

/// All of a mark's name but the fingerprint and the variant: a hash of the namespace, the key, and the scope
/// without the values of its credentials.
#[derive(Clone, Copy)]
pub struct MarkStem([u8; 32]);

/// The same for a request and its retry, whichever credentials they have.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct MarkName([u8; 16]);

impl MarkStem {
    /// Returns `None` if the rule doesn't mark this key.
    #[must_use]
    pub fn under(rule: &Rule, scope: &ScopeValues, key: &IdempotencyKey) -> Option<Self> {
        if !key.is_marked(rule) {
            return None;
        }

        let mut hasher = Sha256::new();
        update_framed(&mut hasher, MARK_DOMAIN);
        update_framed(&mut hasher, namespace_of(rule).as_bytes());
        scope.hash_without_credentials(&rule.scope, &mut hasher);
        update_framed(&mut hasher, key.as_bytes());
        Some(Self(hasher.finalize().into()))
    }

    /// Completes the name with the request's fingerprint in its stored form, which under `protect`
    /// lets no reader of the store guess the body. Another variant is another request, which must
    /// not be told that it has run.
    #[must_use]
    pub fn name(&self, fingerprint: &[u8; 32], variant: &Variant) -> MarkName {
        let hash = Sha256::new()
            .chain_update(self.0)
            .chain_update(fingerprint)
            .chain_update(variant.digest())
            .finalize();
        MarkName(hash.first_chunk().copied().unwrap_or_default())
    }
}

impl MarkName {
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Returns the mark's key in a remote store.
    #[must_use]
    pub fn key(&self, key_prefix: &str) -> String {
        let mut key = String::with_capacity(key_prefix.len() + TAG.len() + TEXT_LENGTH);
        key.extend([key_prefix, TAG]);
        BASE64_URL_SAFE_NO_PAD.encode_string(self.0, &mut key);
        key
    }

    /// Splits what [`Self::key`] has made into its prefix and the name.
    #[must_use]
    pub fn parse_key(key: &[u8]) -> Option<(&[u8], Self)> {
        let (rest, text) = key.split_last_chunk::<TEXT_LENGTH>()?;
        let key_prefix = rest.strip_suffix(TAG.as_bytes())?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        Some((key_prefix, Self(bytes.try_into().ok()?)))
    }
}

impl fmt::Debug for MarkStem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MarkStem(..)")
    }
}

impl fmt::Debug for MarkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second, ..] = self.0;
        write!(f, "MarkName({first:02x}{second:02x}…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{MarkKeys, Scope, ScopePart};
    use crate::http::headers::{HeaderBlock, RequestHead};
    use crate::request::policy::fixture;
    use crate::request::scope::resolve_scope;

    fn name(tenant: &str, token: &str, session: &str) -> MarkName {
        let mut rule = fixture::rule();
        rule.namespace = "ns".to_owned();
        rule.mark_keys = MarkKeys::All;
        rule.scope = Scope::Parts(vec![
            ScopePart::Authorization,
            ScopePart::Header("x-tenant".to_owned()),
            ScopePart::Cookie("sid".to_owned()),
        ]);
        let headers = HeaderBlock::from_pairs([
            ("x-tenant", tenant),
            ("authorization", token),
            ("cookie", session),
        ]);
        let request = fixture::Request::new();
        let head = RequestHead {
            headers: &headers,
            ..request.head()
        };

        let scope = resolve_scope(&rule, &head).unwrap();
        let key = IdempotencyKey::from_value(b"k", &rule.key).unwrap();
        MarkStem::under(&rule, &scope, &key)
            .unwrap()
            .name(&[7; 32], &Variant::default())
    }

    #[test]
    fn a_name_depends_on_every_part_of_the_scope_but_its_credentials() {
        let first = name("a", "Bearer 1", "sid=1");
        assert_eq!(name("a", "token 22", "sid=333"), first);
        assert_ne!(name("b", "Bearer 1", "sid=1"), first);
    }

    #[test]
    fn the_derivation_of_names_is_frozen() {
        let name = name("a", "Bearer 1", "sid=1");
        let key = name.key("idem:");
        assert_eq!(key, "idem:m:bAsDKRsh-W4ba5Z-huuMvg");
        assert_eq!(
            MarkName::parse_key(key.as_bytes()),
            Some((&b"idem:"[..], name))
        );
    }
}
