//! Limits how often a kind of log line appears.

use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_mins(1);
const MAX_PAUSE: Duration = Duration::from_hours(1);

/// Limits how often a kind of line is printed. The pauses double, because a condition that lasts
/// for hours is probably intended.
#[derive(Default)]
pub struct LogThrottle {
    /// The last line, and the pause after it.
    last: Option<(Instant, Duration)>,
    skipped: u64,
}

impl LogThrottle {
    /// If a line may be printed now, starts the next pause and returns how many were skipped before
    /// it. Otherwise it counts this one as skipped.
    pub fn admit(&mut self, now: Instant) -> Option<u64> {
        let pause = match self.last {
            Some((last, pause)) if now.duration_since(last) < pause => {
                self.skipped += 1;
                return None;
            }
            Some((_, pause)) => MAX_PAUSE.min(pause * 2),
            None => FIRST_PAUSE,
        };

        self.last = Some((now, pause));
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_each_second_gives_ever_fewer_lines_that_count_all_others() {
        let (mut pace, start) = (LogThrottle::default(), Instant::now());
        let admit = |second| Some((second, pace.admit(start + Duration::from_secs(second))?));
        let lines: Vec<(u64, u64)> = (0..=10_980).filter_map(admit).collect();
        assert_eq!(lines[..3], [(0, 0), (60, 59), (180, 119)]);
        assert_eq!(lines[lines.len() - 2..], [(7380, 3599), (10_980, 3599)]);
    }
}
