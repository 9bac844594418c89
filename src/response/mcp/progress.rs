//! Follows the body of a server's answer until it has the JSON-RPC response.

use super::events::Events;
use super::message::Response;

#[derive(Debug)]
pub(in crate::response) struct Progress {
    /// Set for an event stream.
    events: Option<Events>,
    /// `None` until the JSON-RPC response has arrived, and then whether it asks for a retry.
    asks_for_retry: Option<bool>,
}

impl Progress {
    pub fn new(is_stream: bool) -> Self {
        Self {
            events: is_stream.then(Events::default),
            asks_for_retry: None,
        }
    }

    /// Searches an event stream for the response. `body` is all that has arrived so far.
    pub fn on_body(&mut self, body: &[u8]) {
        if self.asks_for_retry.is_none()
            && let Some(events) = &mut self.events
        {
            self.asks_for_retry = events
                .next_response(body)
                .as_deref()
                .and_then(asks_for_retry);
        }
    }

    /// Reads the response from the complete `body`, unless that is an event stream.
    pub fn end(&mut self, body: &[u8]) {
        if self.events.is_none() {
            self.asks_for_retry = asks_for_retry(body);
        }
    }

    /// Whether a stream has reached the response, at which clients disconnect.
    pub const fn has_last_event(&self) -> bool {
        self.events.is_some() && self.asks_for_retry.is_some()
    }

    /// Whether this is an event stream that has not reached the response yet.
    pub const fn lacks_last_event(&self) -> bool {
        self.events.is_some() && self.asks_for_retry.is_none()
    }

    pub fn asks_for_retry(&self) -> bool {
        self.asks_for_retry == Some(true)
    }
}

fn asks_for_retry(message: &[u8]) -> Option<bool> {
    Response::of(message).map(|response| response.asks_for_retry())
}
