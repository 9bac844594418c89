//! Rate-limits warnings.

use std::time::Duration;

use crate::clock::Timestamp;

/// The same warning is written at most this often.
const PAUSE: Duration = Duration::from_secs(60);

/// When each warning was last written.
#[derive(Debug, Default)]
pub struct Warnings(Vec<(&'static str, Timestamp)>);

impl Warnings {
    /// Returns whether the warning may be logged now, and if so records the time.
    pub fn admit(&mut self, kind: &'static str, now: Timestamp) -> bool {
        let is_recent = self
            .0
            .iter()
            .any(|(warning, last)| *warning == kind && now.since(*last) < PAUSE);
        if is_recent {
            return false;
        }

        self.0.retain(|(warning, _)| *warning != kind);
        self.0.push((kind, now));
        true
    }
}
