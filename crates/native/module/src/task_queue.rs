//! What a worker has to do outside stream hooks.

use std::collections::VecDeque;

use idempotency::worker::host::CalloutId;

use crate::answer::Answer;

/// A worker's pending tasks outside stream hooks.
#[derive(Default)]
pub struct PendingTasks {
    /// The worker has asked for a call of `on_wake`.
    pub is_woken: bool,
    pub is_tick_due: bool,
    pub answers: VecDeque<(CalloutId, Answer)>,
}

impl PendingTasks {
    pub fn are_pending(&self) -> bool {
        self.is_woken || self.is_tick_due || !self.answers.is_empty()
    }
}
