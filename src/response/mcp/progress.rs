//! Follows the body of a server's answer until it has the JSON-RPC response.

use super::events::Events;
use super::message::{CallEnding, Response};

#[derive(Debug)]
pub(in crate::response) struct Progress {
    /// Set for an event stream.
    events: Option<Events>,
    /// `None` until the JSON-RPC response has arrived.
    ending: Option<CallEnding>,
}

impl Progress {
    pub fn new(is_stream: bool) -> Self {
        Self {
            events: is_stream.then(Events::default),
            ending: None,
        }
    }

    /// Searches an event stream for the response. `body` is all that has arrived so far.
    pub fn on_body(&mut self, body: &[u8]) {
        if self.ending.is_none()
            && let Some(events) = &mut self.events
        {
            self.ending = events.next_response(body).as_deref().and_then(ending_of);
        }
    }

    /// Reads the response from the complete `body`, unless that is an event stream.
    pub fn end(&mut self, body: &[u8]) {
        if self.events.is_none() {
            self.ending = ending_of(body);
        }
    }

    /// Whether a stream has reached the response, at which clients disconnect.
    pub const fn has_last_event(&self) -> bool {
        self.events.is_some() && self.ending.is_some()
    }

    /// Whether this is an event stream that has not reached the response yet.
    pub const fn lacks_last_event(&self) -> bool {
        self.events.is_some() && self.ending.is_none()
    }

    pub const fn ending(&self) -> Option<CallEnding> {
        self.ending
    }
}

fn ending_of(message: &[u8]) -> Option<CallEnding> {
    Response::parse(message).map(|response| response.ending())
}
