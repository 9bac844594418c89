//! Warnings that would otherwise come with every status query.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use idempotency_records::clock;

/// The same warning comes at most once in this time, and so do `MAX_WARNINGS` different ones.
const QUIET: Duration = Duration::from_secs(60);
const MAX_WARNINGS: usize = 64;

/// Shows a warning to the operator.
pub type Warn = Box<dyn Fn(&str) + Send>;

pub struct Warnings {
    show: Warn,
    given: HashMap<String, Instant>,
}

impl Warnings {
    pub fn new(show: Warn) -> Self {
        Self {
            show,
            given: HashMap::new(),
        }
    }

    pub fn warn(&self, text: &str) {
        (self.show)(text);
    }

    /// Shows a warning, unless it or too many others were shown within `QUIET`. `record` has the ID
    /// of a record that it is about, and doesn't make it a different warning.
    pub fn warn_throttled(&mut self, text: &str, record: Option<&str>) {
        let now = clock::now();
        self.given.retain(|_, at| now.duration_since(*at) < QUIET);
        if self.given.len() >= MAX_WARNINGS || self.given.contains_key(text) {
            return;
        }
        self.given.insert(text.to_owned(), now);

        match record.and_then(|record_id| record_id.get(..16)) {
            Some(record_id) => self.warn(&format!("record {record_id}: {text}")),
            None => self.warn(text),
        }
    }
}
