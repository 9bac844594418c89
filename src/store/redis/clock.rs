//! Estimates Redis's clock from its replies.

use std::time::Duration;

use super::slot::RANGES;
use crate::clock::Timestamp;

/// How far Redis's clock is ahead of this process's, in milliseconds, for each range of slots: each
/// shard has a clock of its own.
#[derive(Debug)]
pub struct RedisClock {
    ahead: [Option<i64>; RANGES],
    latest: Option<i64>,
}

impl Default for RedisClock {
    fn default() -> Self {
        Self {
            ahead: [None; RANGES],
            latest: None,
        }
    }
}

impl RedisClock {
    /// Estimates Redis's clock at `now + time`. Returns zero until a reply has reported the time.
    #[must_use]
    pub fn after(&self, range: usize, now: Timestamp, time: Duration) -> u64 {
        let Some(ahead) = self.ahead.get(range).copied().flatten().or(self.latest) else {
            return 0;
        };
        now.after(time).as_millis().saturating_add_signed(ahead)
    }

    /// Records the time that Redis just reported.
    pub fn learn(&mut self, range: usize, redis_millis: u64, now: Timestamp) {
        let difference = i128::from(redis_millis) - i128::from(now.as_millis());
        let ahead = i64::try_from(difference).ok();

        if let Some(known) = self.ahead.get_mut(range) {
            *known = ahead;
        }
        self.latest = ahead;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_a_clock_and_an_unknown_one_is_like_the_latest() {
        let (now, second) = (Timestamp::from_millis(5_000), Duration::from_secs(1));
        let mut clock = RedisClock::default();
        assert_eq!(clock.after(3, now, second), 0);
        clock.learn(3, 1_000_000, now);
        clock.learn(4, 900, now);
        assert_eq!(clock.after(3, now, second), 1_001_000);
        assert_eq!(clock.after(4, now, second), 1_900);
        assert_eq!(clock.after(5, now, second), 1_900);
    }
}
