//! The reference to a claim that every write after it carries.

use super::Owner;
use crate::request::fingerprint::Fingerprint;
use crate::request::key::StoreKey;

/// Identifies a possibly granted claim and fences its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct ClaimRef {
    pub key: StoreKey,
    /// The claim's token.
    pub owner: Owner,
    /// Needed to recreate a lost record.
    pub fingerprint: Fingerprint,
    pub attempt: u32,
}

impl ClaimRef {
    /// Returns the claim for the separate record in which a redirect is stored for retries, since
    /// the redirected request takes the original key. Its owner is derived from its key, so all
    /// workers compute the same one.
    #[must_use]
    pub fn for_redirect(&self) -> Self {
        let key = self.key.for_redirect(self.fingerprint.bytes());
        Self {
            key,
            owner: Owner::from_bytes(key.tag()),
            ..*self
        }
    }

    /// Whether `for_redirect` made this claim. Any other claim has a random owner.
    #[must_use]
    pub fn is_of_redirect(&self) -> bool {
        *self.owner.bytes() == self.key.tag()
    }
}
