//! Limits the retries of writes that keep failing, so that an outage costs an idle worker next to
//! nothing.

use crate::clock::Timestamp;

/// A full bucket holds the tokens of this much time.
const BURST_MILLIS: u64 = 1500;

/// A token bucket. A retry that succeeds gets its token back.
#[derive(Debug)]
pub(super) struct Pace {
    /// The time in which the bucket gains one token.
    millis_per_token: u64,
    /// When the bucket is full again, in milliseconds. Taking a token moves this time forward.
    full_at: u64,
}

impl Pace {
    /// 500 a second. The writes for a shard that has recovered must get their turn within its grace
    /// period, even among those for a shard that is still down.
    pub const OF_OUTCOMES: Self = Self {
        millis_per_token: 2,
        full_at: 0,
    };
    /// 40 a second. Nothing has run under these claims, and there may be one for each refused
    /// request.
    pub const OF_RELEASES: Self = Self {
        millis_per_token: 25,
        full_at: 0,
    };

    pub const fn has_token(&self, now: Timestamp) -> bool {
        self.full_at < now.as_millis().saturating_add(BURST_MILLIS)
    }

    pub fn take_token(&mut self, now: Timestamp) {
        self.full_at = self
            .full_at
            .max(now.as_millis())
            .saturating_add(self.millis_per_token);
    }

    pub const fn give_back(&mut self) {
        self.full_at = self.full_at.saturating_sub(self.millis_per_token);
    }
}
