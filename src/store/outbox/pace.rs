//! Limits the retries of writes that keep failing, so that an outage costs an idle worker next to nothing.

use crate::clock::Timestamp;

/// One retry may fail in this time, which makes 40 a second.
const MILLIS_EACH: u64 = 25;
/// How many retries may be in flight or fail at once.
const BURST: u64 = 64;

/// A token bucket. A retry that succeeds gets its token back.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the bucket is full again.
    full_at: u64,
}

impl Pace {
    pub const fn has_token(&self, now: Timestamp) -> bool {
        self.full_at < now.as_millis().saturating_add(BURST * MILLIS_EACH)
    }

    pub fn take(&mut self, now: Timestamp) {
        self.full_at = self.full_at.max(now.as_millis()).saturating_add(MILLIS_EACH);
    }

    pub const fn give_back(&mut self) {
        self.full_at = self.full_at.saturating_sub(MILLIS_EACH);
    }
}
