//! Notes when an inline request goes on to the router, to tell the service's time from the time of
//! an upload or a connection.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::response::outcome::ResponseFacts;

/// When the parts of a request have passed the filter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending {
    head_at: Timestamp,
    latest_part_at: Timestamp,
    /// More of the body is to come.
    pub is_open: bool,
}

impl Sending {
    /// Notes the request's head, with as much of its body as has arrived.
    pub const fn begin(now: Timestamp, is_open: bool) -> Self {
        Self {
            head_at: now,
            latest_part_at: now,
            is_open,
        }
    }

    pub const fn note_part(&mut self, now: Timestamp, end: bool) {
        self.latest_part_at = now;
        self.is_open = !end;
    }

    /// Returns how long the service has taken for the response that begins `now`.
    ///
    /// The time since the latest part counts even if the body is unfinished, because an upload also
    /// stalls while the service works on it. Only a 408 says that the service was waiting instead.
    pub fn service_time(&self, facts: &ResponseFacts<'_>, now: Timestamp) -> Duration {
        if self.is_open && facts.status == 408 {
            return Duration::ZERO;
        }

        let connected_at = self.head_at.after(facts.connection_wait);
        let since_connection = now.since(connected_at.max(self.latest_part_at));
        // That also has the time of earlier attempts that got no connection.
        facts.service_time.unwrap_or(since_connection)
    }
}
