//! Judges a key by the time in it, under `key.format: uuid7`.
//!
//! A key first runs at most [`MAX_LEAD`] before its own time, so its record lasts at least until
//! that time, plus the TTL, less that lead. The key must be refused from then on.

use std::time::Duration;

use super::random::is_standard_variant;
use super::{IdempotencyKey, KeyError};
use crate::clock::UnixTime;
use crate::config::{KeyFormat, Rule};

/// How far a key's time may be ahead of the proxy's clock.
const MAX_LEAD: Duration = Duration::from_secs(5 * 60);
/// [`MAX_LEAD`], and as much again for the difference between the clocks of two proxies.
const MARGIN: Duration = Duration::from_secs(10 * 60);

const UUID_LENGTH: usize = 36;
/// What [`IdempotencyKey::join`] puts before each of several UUIDs.
const PART_PREFIX: &[u8] = b"36:";

impl IdempotencyKey {
    /// Refuses a key from the future, which would still look fresh after its record has expired.
    pub(crate) fn check_lead(&self, rule: &Rule, now: UnixTime) -> Result<(), KeyError> {
        if rule.key.format == KeyFormat::Uuid7 && self.born() > now.after(MAX_LEAD) {
            return Err(KeyError::FromTheFuture);
        }
        Ok(())
    }

    /// Whether this key may have run although the store has no record of it.
    pub(crate) fn may_be_forgotten(&self, rule: &Rule, now: UnixTime) -> bool {
        if rule.key.format != KeyFormat::Uuid7 {
            return false;
        }

        let born = self.born();
        let memory = rule.key_memory.saturating_sub(MARGIN);
        born.after(memory) <= now || rule.key_not_before.is_some_and(|first| born < first)
    }

    /// The key's time. Of several parts the latest counts, because the key didn't exist before it.
    /// A key without a time counts as very old.
    fn born(&self) -> UnixTime {
        let parts = self.as_bytes().chunks(PART_PREFIX.len() + UUID_LENGTH);
        parts
            .filter_map(|part| uuid7_time(part.strip_prefix(PART_PREFIX).unwrap_or(part)))
            .max()
            .unwrap_or_default()
    }
}

/// Returns the time of a UUID if it has version 7 (RFC 9562 section 5.7).
pub(super) fn uuid7_time(uuid: &[u8]) -> Option<UnixTime> {
    let is_version_7 = uuid.get(14) == Some(&b'7');
    if !is_version_7 || !is_standard_variant(uuid.get(19)) {
        return None;
    }

    let mut millis = 0;
    for digit in uuid.get(..8)?.iter().chain(uuid.get(9..13)?) {
        millis = (millis << 4) | u64::from(char::from(*digit).to_digit(16)?);
    }
    Some(UnixTime::from_millis(millis))
}
