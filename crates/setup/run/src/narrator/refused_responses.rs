//! Says why Envoy has refused a response of the service as invalid HTTP, or that one broke off.
//!
//! Only a debug line of Envoy's HTTP client has the cause, and that client logs each request. So it
//! is switched on after a refusal, and off again at the next one, or after a number of lines.

use std::time::Instant;

use super::Narrator;
use super::pace::LogThrottle;

const CAUSE: &str = "Error dispatching received data: ";
/// How the lines about a connection begin.
const CONNECTION_PREFIX: &str = "[Tags: \"ConnectionId\"";
const MAX_LINES: u32 = 10_000;

#[derive(Default)]
pub struct RefusedResponses {
    pace: LogThrottle,
    pace_of_cuts: LogThrottle,
    /// How many more lines the client may log. `None` while its log is off.
    lines_left: Option<u32>,
    /// Whether the client has ever logged. Some of its lines are still on their way after it was
    /// switched off.
    has_logged: bool,
}

impl Narrator<'_> {
    /// Warns now and then of an invalid response, and switches on the debug log of Envoy's HTTP
    /// client to learn the cause of the next one.
    pub(super) fn report_refused_response(&mut self, path: &str) {
        if self.refused.pace.admit(Instant::now()).is_none() {
            return;
        }

        self.refused.has_logged = true;
        self.refused.lines_left = self.set_client_debug_log(true).map(|()| MAX_LINES);

        self.warn(&format!(
            "Envoy has refused the service's response for {} as invalid HTTP, so the client got 502 although the request has run. \
             A usual cause is a 204 with Content-Length or Transfer-Encoding, or a connection that ends within the headers; the next \
             such response gets a line with its cause",
            path.escape_debug()
        ));
    }

    fn set_client_debug_log(&self, is_on: bool) -> Option<()> {
        self.admin.as_ref()?.set_client_debug_log(is_on)
    }

    /// Warns now and then of a response that broke off in its body.
    pub(super) fn report_cut_response(&mut self, path: &str) {
        if self.refused.pace_of_cuts.admit(Instant::now()).is_none() {
            return;
        }

        self.warn(&format!(
            "the connection to the service ended in the middle of its response for {}, after the request had run. Look for a \
             crash in the service's log; otherwise its Content-Length or its chunks are wrong",
            path.escape_debug()
        ));
    }

    /// Handles a debug line of Envoy's HTTP client: it warns of the cause of a refusal, and
    /// switches the log off after that or after `MAX_LINES`. Returns `false` for any other line.
    pub(super) fn handle_http_client_line(&mut self, line: &str) -> bool {
        if !self.refused.has_logged || !line.starts_with(CONNECTION_PREFIX) {
            return false;
        }
        let Some(left) = self.refused.lines_left else {
            return true;
        };

        let cause = line.split_once(CAUSE).map(|(_, cause)| cause);
        self.refused.lines_left = if cause.is_some() {
            None
        } else {
            left.checked_sub(1)
        };
        if self.refused.lines_left.is_none() {
            self.set_client_debug_log(false);
        }

        if let Some(cause) = cause {
            self.warn(&format!(
                "Envoy has refused a response of the service: {}",
                cause.escape_debug().to_string().replace("\\'", "'")
            ));
        }
        true
    }
}
