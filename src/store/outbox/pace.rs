//! Limits the retries of writes that keep failing, so that an outage costs an idle worker next to nothing.

use crate::clock::Timestamp;

/// A full bucket holds the tokens of this much time.
const BURST_MILLIS: u64 = 1500;

/// A token bucket. A retry that succeeds gets its token back.
#[derive(Debug)]
pub(super) struct Pace {
    /// The time in which the bucket gains one token.
    millis_per_token: u64,
    /// When the bucket is full again.
    full_at: u64,
}

impl Pace {
    /// 500 a second, so that a shard that is back is found within its grace among the writes for one that is not.
    pub const OF_OUTCOMES: Self = Self {
        millis_per_token: 2,
        full_at: 0,
    };
    /// 40 a second. Nothing has run under these claims, and there may be one for each refused request.
    pub const OF_RELEASES: Self = Self {
        millis_per_token: 25,
        full_at: 0,
    };

    pub const fn has_token(&self, now: Timestamp) -> bool {
        self.full_at < now.as_millis().saturating_add(BURST_MILLIS)
    }

    pub fn take(&mut self, now: Timestamp) {
        self.full_at = self
            .full_at
            .max(now.as_millis())
            .saturating_add(self.millis_per_token);
    }

    pub const fn give_back(&mut self) {
        self.full_at = self.full_at.saturating_sub(self.millis_per_token);
    }
}
