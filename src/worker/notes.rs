//! The open records that a worker has yet to note in the [ring](crate::store::redis::ring), and the
//! pace of its notes.
//!
//! A note is only a hint, so one that fails or has no room is dropped.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::Timestamp;
use crate::config::Config;
use crate::record::in_flight_ttl;
use crate::request::key::StoreKey;
use crate::store::redis::ring::{MAX_NOTE_KEYS, RingAppend};

const MAX_KEYS: usize = 1024;
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Notes {
    /// The latest keys, oldest first. The last `unsent` of them are the queue.
    keys: VecDeque<StoreKey>,
    unsent: usize,
    /// When the next note may be sent. `None` while one is under way.
    due_at: Option<Timestamp>,
    /// The longest life of an open record under any rule.
    life: Duration,
}

impl Notes {
    pub fn new(config: &Config) -> Self {
        let lives = config
            .rules
            .iter()
            .map(|rule| in_flight_ttl(rule).max(rule.failed_ttl));

        Self {
            keys: VecDeque::new(),
            unsent: 0,
            due_at: Some(Timestamp::default()),
            life: lives.max().unwrap_or_default(),
        }
    }

    /// Queues a key. It displaces the oldest one, even if that is unsent.
    pub fn add(&mut self, key: StoreKey) {
        if self.keys.len() == MAX_KEYS {
            self.keys.pop_front();
        }
        self.keys.push_back(key);
        self.unsent = self.keys.len().min(self.unsent + 1);
    }

    /// Queues a key unless it is among the latest, so that a client's retries don't flood the ring.
    pub fn add_once(&mut self, key: StoreKey) {
        if !self.keys.contains(&key) {
            self.add(key);
        }
    }

    /// Takes the next note, if one is due. Its result must go to [`Self::on_answer`].
    pub fn take_due(&mut self, now: Timestamp) -> Option<RingAppend> {
        if self.unsent == 0 || now < self.due_at? {
            return None;
        }

        let queue = self.keys.iter().skip(self.sent());
        let keys: Vec<_> = queue.take(MAX_NOTE_KEYS).copied().collect();
        self.unsent -= keys.len();
        self.due_at = None;

        Some(RingAppend {
            keys,
            life: self.life,
        })
    }

    pub fn on_answer(&mut self, is_noted: bool, now: Timestamp) {
        if is_noted {
            self.due_at = Some(now.after(PAUSE));
            return;
        }

        // Forget the sent keys, so that their next retries note them again.
        self.keys.drain(..self.sent());
        self.due_at = Some(now.after(PAUSE_AFTER_ERROR));
    }

    fn sent(&self) -> usize {
        self.keys.len() - self.unsent
    }
}
