//! The latest changes that were made in this console. Only the audit lines outlast it.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::survey::Row;

/// As many as one confirmation can make.
const MAX_DECISIONS: usize = crate::survey::MAX_MATCHES;

#[derive(Clone)]
pub struct Decision {
    pub at_ms: u64,
    pub done: &'static str,
    /// The status of a resolution.
    pub status: Option<u16>,
    /// False if the store gave no answer.
    pub is_confirmed: bool,
    pub by: String,
    pub note: String,
    /// The record before the change.
    pub was: Row,
}

#[derive(Clone, Default)]
pub struct Latest {
    /// The newest is first.
    pub decisions: VecDeque<Decision>,
    pub left_out: u64,
}

#[derive(Default)]
pub struct Decisions(Mutex<Latest>);

impl Decisions {
    pub fn add(&self, decision: Decision) {
        let mut latest = self.lock();
        latest.decisions.push_front(decision);
        if latest.decisions.len() > MAX_DECISIONS {
            latest.decisions.pop_back();
            latest.left_out += 1;
        }
    }

    pub fn latest(&self) -> Latest {
        self.lock().clone()
    }

    /// The decisions about one record, newest first.
    pub fn about(&self, record_id: &str) -> Vec<Decision> {
        self.about_any(|decided| decided == record_id)
    }

    /// The decisions about the records whose IDs are wanted, newest first.
    pub fn about_any(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Decision> {
        self.lock()
            .decisions
            .iter()
            .filter(|decision| is_wanted(&decision.was.record_id))
            .cloned()
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
