//! The records that a pass takes from the ring of open records, ahead of its scan.

use std::collections::HashSet;
use std::time::Duration;

use idempotency::store::redis::ring::CAPACITY;
use idempotency_records::pace::Pace;
use idempotency_records::record::Found;
use idempotency_records::ring::{MAX_STEPS, Ring};

/// Bounds the memory of a pass, which then leaves further entries to its scan.
const MAX_TAKEN: u64 = 2 * CAPACITY;
/// A ring that fails this often in a row is given up for this pass.
const MAX_FAILURES: u32 = 2;

pub struct HeadStart {
    /// `None` for a database, and once the ring is given up.
    ring: Option<Ring>,
    /// The keys that the scan skips, so that no record counts twice.
    taken: HashSet<String>,
    steps: u64,
    failures: u32,
}

impl HeadStart {
    pub fn new(ring: Option<Ring>) -> Self {
        Self {
            ring,
            taken: HashSet::new(),
            steps: 0,
            failures: 0,
        }
    }

    pub fn has_taken(&self, key: &str) -> bool {
        self.taken.contains(key)
    }

    /// How long to wait for the ring's next step, or `None` if it is the scan's turn. The ring is
    /// read once before the scan begins, and then polled between its steps.
    pub fn next_turn(&self, pace: &Pace) -> Option<Duration> {
        let wait = self.ring.as_ref()?.time_to_next_step(pace);
        (self.is_ahead() || wait.is_zero()).then_some(wait)
    }

    /// Whether the scan has to wait for further steps of the ring.
    pub fn is_ahead(&self) -> bool {
        self.steps < MAX_STEPS && self.ring.as_ref().is_some_and(Ring::has_backlog)
    }

    /// Returns the next records that the pass has not taken yet, if their keys are wanted.
    pub fn step(&mut self, is_wanted: impl Fn(&str) -> bool) -> Vec<Found> {
        let Some(ring) = &mut self.ring else {
            return Vec::new();
        };
        self.steps = self.steps.saturating_add(1);

        let Ok(hints) = ring.step(&|key| is_wanted(key) && !self.taken.contains(key)) else {
            self.failures += 1;
            if self.failures == MAX_FAILURES {
                self.ring = None;
            }
            return Vec::new();
        };
        self.failures = 0;

        let keys = hints.found.iter().map(|found| found.name.clone());
        self.taken.extend(keys);
        if self.taken.len() as u64 >= MAX_TAKEN {
            self.ring = None;
        }
        hints.found
    }

    pub fn charge(&self, pace: &mut Pace) {
        if let Some(ring) = &self.ring {
            ring.charge(pace);
        }
    }
}
