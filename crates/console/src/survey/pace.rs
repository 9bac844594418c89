//! Keeps all surveys together below their share of each server's time.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A server rests this many times as long as it has worked. That is 4 %, and leaves room for single records below 5 %.
const REST_FACTOR: u32 = 24;
/// A step takes milliseconds. If it seems to take much longer, the server has stalled or served others.
const LONGEST_STEP: Duration = Duration::from_millis(50);

/// When each server may get its next step.
#[derive(Default)]
pub struct Pace(HashMap<String, Instant>);

impl Pace {
    pub fn wait_for(&self, server: &str, now: Instant) -> Duration {
        self.0.get(server).map_or(Duration::ZERO, |free_at| free_at.saturating_duration_since(now))
    }

    pub fn charge(&mut self, server: &str, busy: Duration, now: Instant) {
        let free_at = now + self.wait_for(server, now) + busy.min(LONGEST_STEP) * REST_FACTOR;
        self.0.insert(server.to_owned(), free_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn surveys_that_step_at_once_share_one_allowance_for_each_server() {
        let (mut pace, start, step) = (Pace::default(), clock::now(), Duration::from_millis(2));
        let (mut now, mut busy) = (start, Duration::ZERO);
        for _ in 0..100 {
            for _survey in 0..4 {
                (now, busy) = (now + step, busy + step);
                pace.charge("a:1", step, now);
            }
            assert_eq!(pace.wait_for("b:1", now), Duration::ZERO);
            now += pace.wait_for("a:1", now);
        }
        let share = busy.div_duration_f64(now - start);
        assert!((0.04..0.045).contains(&share), "{share}");
    }
}
