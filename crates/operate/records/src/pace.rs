//! Keeps all passes over the records together below their share of each server's time.
//!
//! A pass is one scan of the records, and a step is one page of it. After a step, the server is
//! owed a rest, in which it gets no further step.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::scan::Scan;

/// A server rests this many times as long as it has worked. That is 4 %, and leaves room for single
/// records below 5 %.
const REST_FACTOR: u32 = 24;
/// A step takes milliseconds. If it seems to take much longer, the server has stalled or served
/// others.
const MAX_STEP: Duration = Duration::from_millis(200);
/// Shorter rests are saved up: a server that wakes for every step needs a fifth more time.
const MIN_REST: Duration = Duration::from_millis(100);
/// The additional rest before a step that gives way. It is not endless, so that every progress bar
/// moves.
const GIVE_WAY: Duration = Duration::from_secs(2);
/// An urgent pass that is this late for its step has paused or failed.
const LATE: Duration = Duration::from_millis(200);

/// Which pass goes first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// The pass is short, and an operator waits for it.
    Urgent,
    Usual,
}

/// When each server may get its next step.
#[derive(Default)]
pub struct Pace(HashMap<String, Rest>);

struct Rest {
    until: Instant,
    /// Until then, an urgent pass is expected to go on.
    reserved_until: Option<Instant>,
}

impl Pace {
    /// Returns how long a pass must wait before its next step on `server`: the rest that the server
    /// is owed, and longer if the pass has to give way to an urgent one.
    pub fn wait_for(&self, server: &str, priority: Priority, now: Instant) -> Duration {
        let Some(rest) = self.0.get(server) else {
            return Duration::ZERO;
        };

        let owed = rest.until.saturating_duration_since(now);
        if priority == Priority::Usual && rest.reserved_until.is_some_and(|until| now < until) {
            owed + GIVE_WAY
        } else if owed < MIN_REST {
            Duration::ZERO
        } else {
            owed
        }
    }

    /// Extends the server's rest in proportion to the time for which a step has kept it `busy`.
    pub fn charge(&mut self, server: &str, busy: Duration, now: Instant) {
        let rest = self.0.entry(server.to_owned()).or_insert(Rest {
            until: now,
            reserved_until: None,
        });
        rest.until = rest.until.max(now) + busy.min(MAX_STEP) * REST_FACTOR;
    }

    /// Charges the scan's latest step, and returns how long to wait before its next one.
    pub fn charge_step(&mut self, scan: &mut dyn Scan, now: Instant) -> Duration {
        let busy = scan.take_busy_time();
        self.charge(scan.server(), busy, now);
        self.wait_for(scan.server(), Priority::Usual, now)
    }

    /// Keeps the server's next step for an urgent pass.
    pub fn reserve(&mut self, server: &str) {
        if let Some(rest) = self.0.get_mut(server) {
            rest.reserved_until = Some(rest.until + LATE);
        }
    }

    /// Undoes `reserve`.
    pub fn release(&mut self, server: &str) {
        if let Some(rest) = self.0.get_mut(server) {
            rest.reserved_until = None;
        }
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
            assert_eq!(pace.wait_for("b:1", Priority::Usual, now), Duration::ZERO);
            now += pace.wait_for("a:1", Priority::Usual, now);
        }
        let share = busy.div_duration_f64(now - start);
        assert!((0.04..0.045).contains(&share), "{share}");
    }

    #[test]
    fn an_urgent_pass_gets_most_of_the_allowance_until_it_ends() {
        let (mut pace, start) = (Pace::default(), clock::now());
        let passes = [
            (Priority::Urgent, Duration::from_micros(500)),
            (Priority::Usual, Duration::from_millis(5)),
        ];
        let (mut due, mut busy) = ([start; 2], [Duration::ZERO; 2]);
        while due[0] < start + Duration::from_secs(20) {
            let at = usize::from(due[1] < due[0]);
            let (priority, step) = passes[at];
            let now = due[at] + step;
            pace.charge("a:1", step, now);
            if priority == Priority::Urgent {
                pace.reserve("a:1");
            }
            (due[at], busy[at]) = (now + pace.wait_for("a:1", priority, now), busy[at] + step);
        }
        let [urgent, usual] = busy.map(|busy| busy.div_duration_f64(due[0] - start));
        assert!(
            urgent > 0.035 && usual > 0.001 && urgent + usual < 0.045,
            "{urgent} {usual}"
        );
        assert_eq!(
            pace.wait_for("a:1", Priority::Usual, due[0] + 2 * LATE),
            Duration::ZERO
        );
        pace.release("a:1");
        assert!(pace.wait_for("a:1", Priority::Usual, due[0]) < GIVE_WAY);
    }
}
