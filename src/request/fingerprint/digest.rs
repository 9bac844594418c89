//! The hash of a request, before and after it is keyed.
//!
//! A spec is a rule's `fingerprint` setting: which parts of a request are hashed, and how. Its
//! mark is 8 bytes that identify it at the end of a fingerprint.

use std::fmt;

use crate::request::key::ShortHex;

/// The hash of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serialize", derive(serde::Serialize, serde::Deserialize))]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Fingerprint {
        Fingerprint(bytes)
    }

    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({})", ShortHex::from_hash(&self.0))
    }
}

/// A request's unkeyed hash. `Encryption` derives the stored fingerprint from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plain {
    pub(super) hash: [u8; 32],
    pub(super) mark: Option<[u8; 8]>,
}

impl Plain {
    /// Wraps a hash without a spec mark.
    #[must_use]
    pub const fn from_bytes(hash: [u8; 32]) -> Self {
        Self { hash, mark: None }
    }

    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.hash
    }

    /// Builds a fingerprint from `hash`, which is this hash or its HMAC. If the spec has a mark,
    /// that replaces the last 8 bytes.
    #[must_use]
    pub fn as_hashed(&self, mut hash: [u8; 32]) -> Fingerprint {
        if let (Some(mark), Some(end)) = (self.mark, hash.last_chunk_mut()) {
            *end = mark;
        }
        Fingerprint(hash)
    }

    /// Whether `found` was certainly computed with another spec, because it lacks this one's
    /// mark.
    #[must_use]
    pub fn has_another_spec(&self, found: &Fingerprint) -> bool {
        self.mark.is_some_and(|mark| !found.0.ends_with(&mark))
    }
}
