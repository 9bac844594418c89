//! Repeats the writes that let a mark follow its record, if they have failed.
//!
//! No request waits for these writes, and they end with their worker. A mark that misses one expires
//! as its claim has written it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::record::Owner;
use crate::record::mark::MarkWrite;
use crate::store::StoreError;
use crate::store::redis::Answer;

const MAX_WAITING: usize = 4_096;
/// So many updates are repeated after each `PAUSE`.
const MAX_AT_ONCE: usize = 32;
const PAUSE: Duration = Duration::from_secs(1);
/// An update counts the mark's life from its arrival, so a later one would leave it too long.
const MAX_DELAY: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Clone, Copy)]
pub struct MarkUpdate {
    pub write: MarkWrite,
    pub owner: Owner,
    give_up: Timestamp,
}

#[derive(Debug, Default)]
pub struct FailedUpdates {
    waiting: VecDeque<MarkUpdate>,
    next_try: Timestamp,
}

impl MarkUpdate {
    pub fn new(write: MarkWrite, owner: Owner, now: Timestamp) -> Self {
        Self {
            write,
            owner,
            give_up: now.after(MAX_DELAY),
        }
    }
}

impl FailedUpdates {
    /// Keeps `update` for another try if the store was unavailable.
    pub fn on_answer(&mut self, update: &MarkUpdate, answer: &Answer, now: Timestamp) {
        let has_failed = matches!(
            answer,
            Answer::NotSent | Answer::Write(Err(StoreError::Unavailable))
        );
        if has_failed && now < update.give_up && self.waiting.len() < MAX_WAITING {
            self.waiting.push_back(*update);
        }
    }

    pub fn take_due(&mut self, now: Timestamp) -> Vec<MarkUpdate> {
        if self.waiting.is_empty() || now < self.next_try {
            return Vec::new();
        }

        self.next_try = now.after(PAUSE);
        let count = self.waiting.len().min(MAX_AT_ONCE);
        let oldest = self.waiting.drain(..count);
        oldest.filter(|update| now < update.give_up).collect()
    }
}
