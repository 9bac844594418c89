//! Delays the filter's reply to an upload until the client has sent it all.
//!
//! Envoy resets a stream whose response ends before its request, and a client that reads only after
//! it has sent would lose the reply. While the reply is held, Envoy discards the body without any
//! callback, so only an attribute shows its progress.

use std::time::Duration;

use crate::clock::Timestamp;
use crate::http::headers::HeaderBlock;

/// The bytes of a request's header names, header values and body that Envoy has received.
pub const RECEIVED: [&str; 2] = ["request", "total_size"];

/// A client sends a body up to this size without waiting for Envoy to read it.
const SENT_AT_ONCE_BYTES: u64 = 32 * 1024;
/// A client may wait for an answer first, and Envoy reads no more once its buffer has filled before
/// the reply.
const MAX_SILENCE: Duration = Duration::from_secs(1);
/// Half the time for which GitHub waits for an answer.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// Returns the value that `RECEIVED` will have at the end of the request. Returns `None` unless the
/// request is large, its length is known, and its body is on its way.
pub fn size_of_upload(headers: &HeaderBlock) -> Option<u64> {
    // Envoy leaves this header only if the client still waits for `100 Continue`. An early reply
    // saves it the upload.
    if headers.first("expect").is_some() {
        return None;
    }

    let body = headers
        .number("content-length")
        .filter(|length| *length > SENT_AT_ONCE_BYTES)?;
    let head: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    Some(body.saturating_add(head as u64))
}

/// A reply that waits for the end of its request.
#[derive(Debug)]
pub struct Lingering {
    size: u64,
    received: u64,
    progress_at: Timestamp,
    until: Timestamp,
}

impl Lingering {
    /// Starts waiting for a request of `size` bytes. Returns `None` if it is complete already.
    pub fn begin(size: u64, received: u64, now: Timestamp) -> Option<Self> {
        (received < size).then(|| Self {
            size,
            received,
            progress_at: now,
            until: now.after(MAX_DELAY),
        })
    }

    /// Notes the progress, and returns whether the reply is due.
    pub fn check_over(&mut self, received: u64, now: Timestamp) -> bool {
        if received > self.received {
            self.received = received;
            self.progress_at = now;
        }

        received >= self.size || now >= self.until || now.since(self.progress_at) >= MAX_SILENCE
    }
}
