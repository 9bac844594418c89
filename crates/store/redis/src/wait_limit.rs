//! Derives the time that replicas get to confirm a write from the timeouts of the filter's scripts.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// The least time for the replicas, however short the timeouts are.
const MIN_WAIT: Duration = Duration::from_millis(75);
/// `WAIT` ends before the cluster client gives the reply up.
const MAX_WAIT: Duration = Duration::from_millis(800);
/// How long a timeout counts as recent.
const RECENT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct WaitLimit {
    /// The longest recent timeout of a script, and when it was seen. A shorter one, of a retry or
    /// of another filter, must not make healthy replicas count as missing for all.
    longest_timeout: Mutex<Option<(Duration, Instant)>>,
}

impl WaitLimit {
    pub fn note_timeout(&self, timeout: Duration) {
        let now = Instant::now();
        let mut known = lock(&self.longest_timeout);
        if known.is_none_or(|(longest, seen_at)| timeout >= longest || now - seen_at > RECENT) {
            *known = Some((timeout, now));
        }
    }

    /// How long the replicas may take. `WAIT` blocks its connection, so it ends before the commands
    /// behind it time out.
    pub fn get(&self) -> Duration {
        match *lock(&self.longest_timeout) {
            Some((timeout, _)) => (timeout * 3 / 4).clamp(MIN_WAIT, MAX_WAIT),
            None => MAX_WAIT,
        }
    }
}
