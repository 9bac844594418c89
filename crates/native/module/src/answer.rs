//! The result of a callout or of a Redis command, on its way to the worker.

use idempotency::http::headers::HeaderBlock;
use idempotency::worker::host::{CalloutError, CalloutId};

/// The longest body of a response. Envoy has the same limit for the Wasm module's callouts, and
/// none for a stream.
const MAX_BODY_BYTES: usize = 32 << 20;

/// Takes a worker's answers, from any thread.
pub trait Inbox: Send + Sync {
    fn deliver(&self, id: CalloutId, answer: Answer);
}

/// The result of a callout.
pub enum Answer {
    /// The request was never sent.
    Unsent(CalloutError),
    /// No whole response arrived.
    Missing,
    Given(Response),
}

/// A response, or the part of it that has arrived. A Redis reply has only a RESP body.
#[derive(Default)]
pub struct Response {
    pub head: Option<HeaderBlock>,
    pub body: Vec<u8>,
    /// The length of a body for which there was no room. `body` is empty then.
    dropped_bytes: usize,
    pub trailers: Option<HeaderBlock>,
}

impl Response {
    pub const fn from_redis(body: Vec<u8>) -> Self {
        Self {
            head: None,
            body,
            dropped_bytes: 0,
            trailers: None,
        }
    }

    pub const fn body_bytes(&self) -> usize {
        self.body.len().saturating_add(self.dropped_bytes)
    }

    /// Appends to the body; returns `false` if it would get too long.
    pub fn push(&mut self, chunk: &[u8]) -> bool {
        if self.body_bytes().saturating_add(chunk.len()) > MAX_BODY_BYTES {
            return false;
        }

        if self.dropped_bytes == 0 {
            self.body.extend_from_slice(chunk);
        } else {
            self.dropped_bytes += chunk.len();
        }
        true
    }

    /// Frees the body, and only counts the rest of it. The head and the trailers still say how the
    /// request ended.
    pub fn drop_body(&mut self) {
        self.dropped_bytes += std::mem::take(&mut self.body).len();
    }
}
