//! Notices that the server's clock has jumped, as it may at a failover. A jump ahead would end
//! leases and records early.
//!
//! Each instance compares the server's clock with its own uptime. The first that sees a jump writes
//! the correction for all.

use std::time::{Duration, Instant};

use crate::backend::signed;

/// A smaller difference is no jump.
const TOLERANCE_MS: i64 = 2000;
/// Two clocks drift apart by less than one part in so many.
const DRIFT: i64 = 1000;

/// What the server has said, between `asked` and `answered`.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// In milliseconds since 1970.
    pub server: i64,
    pub correction: i64,
    pub asked: Instant,
    pub answered: Instant,
}

impl Reading {
    /// The store's time in milliseconds: the server's clock with the correction for its jumps.
    pub const fn store(&self) -> i64 {
        self.server.saturating_add(self.correction)
    }

    /// The correction that undoes a jump since `before`, unless there was none, or another instance
    /// has dealt with it.
    pub fn correction_since(&self, before: &Self) -> Option<i64> {
        let millis = |time: Duration| signed(time.as_millis());
        let min_elapsed = millis(self.asked - before.answered);
        let max_elapsed = millis(self.answered - before.asked);
        let on_server = self.server - before.server;

        let margin = TOLERANCE_MS + max_elapsed / DRIFT;
        let has_jumped = on_server < min_elapsed - margin || on_server > max_elapsed + margin;
        let is_uncorrected = self.correction == before.correction;

        (has_jumped && is_uncorrected).then_some(self.correction + min_elapsed - on_server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_jump_is_corrected_once_and_a_slow_answer_is_not_a_jump() {
        let start = Instant::now();
        // The server's clock and the correction are in milliseconds, the other two in seconds.
        let reading = |server, correction, asked, answered| {
            let [asked, answered] =
                [asked, answered].map(|seconds| start + Duration::from_secs(seconds));
            Reading {
                server,
                correction,
                asked,
                answered,
            }
        };
        let before = reading(1_000_000, 5, 0, 0);

        // One second is within the tolerance, and a slow answer explains more.
        assert_eq!(
            reading(1_011_000, 5, 10, 10).correction_since(&before),
            None
        );
        assert_eq!(
            reading(1_050_000, 5, 10, 60).correction_since(&before),
            None
        );

        // The clock jumps ahead by 8,000 s, or back by 1,000 s.
        assert_eq!(
            reading(9_010_000, 5, 10, 10).correction_since(&before),
            Some(5 - 8_000_000)
        );
        assert_eq!(
            reading(10_000, 5, 10, 10).correction_since(&before),
            Some(5 + 1_000_000)
        );

        // Another instance has written the correction.
        assert_eq!(
            reading(9_010_000, -8_000_000, 10, 10).correction_since(&before),
            None
        );
    }
}
