//! The key of a row.

use idempotency::request::key::{MarkName, StoreKey, hex, parse_hex};

/// The length of a store key in hexadecimal digits.
const RECORD_ID_LEN: usize = 64;
/// Far more than a configuration allows. A key that is too long for an index of PostgreSQL would
/// fail its whole batch.
const MAX_PREFIX_BYTES: usize = 1024;

/// The `key_prefix`, and the 32 bytes of a store key. Its name has those as digits, like a key of
/// Redis.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub(crate) Vec<u8>);

impl Key {
    /// Parses a record's name: a prefix and the 64 digits of a store key. Returns `None` for any
    /// other text.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let (prefix, record_id) = name.split_at_checked(name.len().checked_sub(RECORD_ID_LEN)?)?;
        let hash = parse_hex(record_id)?;
        (prefix.len() <= MAX_PREFIX_BYTES).then(|| Self([prefix, &hash].concat()))
    }

    /// Returns the key of a mark. It begins with a control character, so it lies outside the range
    /// of any prefix's records.
    pub fn of_mark(prefix: &[u8], name: &MarkName) -> Option<Self> {
        (prefix.len() <= MAX_PREFIX_BYTES).then(|| Self([&[1], prefix, name.bytes()].concat()))
    }

    /// Splits a record's key into its prefix and its store key.
    pub fn split(&self) -> Option<(&[u8], StoreKey)> {
        let (prefix, hash) = self.0.split_last_chunk()?;
        Some((prefix, StoreKey::from_bytes(*hash)))
    }

    /// The first and the last key under `prefix` whose store key begins with the hexadecimal
    /// `record_id`. `None` if no key can.
    pub fn range(prefix: &str, record_id: &str) -> Option<[Self; 2]> {
        let missing = RECORD_ID_LEN.checked_sub(record_id.len())?;
        let end = |digit: &str| {
            Self::parse(
                [prefix, record_id, &digit.repeat(missing)]
                    .concat()
                    .as_bytes(),
            )
        };
        Some([end("0")?, end("f")?])
    }

    /// The record's name, as `parse` reads it: the prefix, and the store key in hexadecimal.
    pub fn name(&self) -> String {
        let (prefix, hash) = self
            .0
            .split_at(self.0.len().saturating_sub(RECORD_ID_LEN / 2));
        [&String::from_utf8_lossy(prefix), &*hex(hash)].concat()
    }
}
