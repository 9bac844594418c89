//! What shadow mode knows of the detached execution that `enforce` would have started. The request
//! itself always runs inline.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::config::{Config, Execution, Rule};
use crate::exchange::target::Target;
use crate::http::headers::RequestHead;
use crate::record::Reason;

/// Envoy resets a callout whose response is larger: the default of its runtime setting
/// `http.async_response_buffer_limit`.
const MAX_RESPONSE_BYTES: u64 = 32 << 20;

#[derive(Debug)]
pub(super) struct Detached {
    timeout: Duration,
    started: Option<Timestamp>,
    response_bytes: u64,
    /// Set if the execution would have passed a limit that the inline request doesn't have.
    pub failure: Option<Reason>,
}

impl Detached {
    /// Returns `None` if the request would have run inline, as far as its head shows.
    pub fn for_request(rule: &Rule, config: &Config, head: &RequestHead<'_>) -> Option<Self> {
        let Execution::Detached { timeout } = rule.execution else {
            return None;
        };
        Target::for_request(rule, config, head)?;

        Some(Self {
            timeout,
            started: None,
            response_bytes: 0,
            failure: None,
        })
    }

    pub const fn start(&mut self, now: Timestamp) {
        self.started = Some(now);
    }

    /// Notes that the response has not begun before `now`. Its body isn't timed, because a slow
    /// client holds that back only in an inline request.
    pub fn note_wait(&mut self, now: Timestamp) {
        if let Some(started) = self.started
            && now.since(started) > self.timeout
        {
            self.failure = Some(Reason::Timeout);
        }
    }

    pub fn note_body(&mut self, bytes: usize) {
        self.response_bytes = self.response_bytes.saturating_add(bytes as u64);
        if self.response_bytes > MAX_RESPONSE_BYTES {
            self.failure.get_or_insert(Reason::Reset);
        }
    }
}
