//! Notices that the server's clock has jumped, as it may at a failover. A jump ahead would end leases and records early.
//!
//! Each instance compares the server's clock with its own uptime. The first that sees a jump writes the correction for all.

use std::time::{Duration, Instant};

use crate::backend::signed;

/// Less is no jump, in milliseconds.
const TOLERANCE: i64 = 2000;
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
    pub const fn store(&self) -> i64 {
        self.server.saturating_add(self.correction)
    }

    /// The correction that undoes a jump since `before`, unless there was none, or another instance has dealt with it.
    pub fn correction_since(&self, before: &Self) -> Option<i64> {
        let millis = |time: Duration| signed(time.as_millis());
        let (least, most) = (
            millis(self.asked - before.answered),
            millis(self.answered - before.asked),
        );
        let (passed, margin) = (self.server - before.server, TOLERANCE + most / DRIFT);
        let has_jumped = passed < least - margin || passed > most + margin;
        (has_jumped && self.correction == before.correction)
            .then_some(self.correction + least - passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_undone_once_and_a_slow_answer_is_none() {
        let start = Instant::now();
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
        assert_eq!(
            reading(1_011_000, 5, 10, 10).correction_since(&before),
            None
        );
        assert_eq!(
            reading(1_050_000, 5, 10, 60).correction_since(&before),
            None
        );
        assert_eq!(
            reading(9_010_000, 5, 10, 10).correction_since(&before),
            Some(5 - 8_000_000)
        );
        assert_eq!(
            reading(10_000, 5, 10, 10).correction_since(&before),
            Some(5 + 1_000_000)
        );
        assert_eq!(
            reading(9_010_000, -8_000_000, 10, 10).correction_since(&before),
            None
        );
    }
}
