//! Collects the history of a run from the clients and the services, on one clock.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::audit::{Answer, History, Run, Version};

/// Clones write to the same history.
#[derive(Clone)]
pub struct Recording {
    began: Instant,
    history: Arc<Mutex<History>>,
}

impl Recording {
    pub fn start() -> Self {
        Self {
            began: Instant::now(),
            history: Arc::default(),
        }
    }

    /// The time since the recording began.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn add_version(&self, version: Version) {
        self.history.lock().unwrap().versions.push(version);
    }

    pub fn add_run(&self, run: Run) {
        self.history.lock().unwrap().runs.push(run);
    }

    pub fn add_answer(&self, answer: Answer) {
        self.history.lock().unwrap().answers.push(answer);
    }

    pub fn finish(&self) -> History {
        std::mem::take(&mut self.history.lock().unwrap())
    }
}
