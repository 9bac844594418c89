//! Watches a gRPC call until its end. Its head doesn't say whether it is unary.

use super::identify::{not_unary, too_large};
use super::replying::Rejection;
use crate::clock::Timestamp;
use crate::config::Rule;
use crate::request::grpc::{CallError, PREFIX_BYTES, Prefix, unary_message};

/// A call whose end has not arrived.
#[derive(Debug, Default)]
pub(super) struct OpenCall {
    /// The first bytes of the body, up to the end of the prefix.
    start: Vec<u8>,
    size: u64,
    /// When the message was complete.
    whole_at: Option<Timestamp>,
}

impl OpenCall {
    /// Whether the message's length prefix is complete, so that only the sizes of further parts
    /// matter.
    pub const fn has_prefix(&self) -> bool {
        self.start.len() == PREFIX_BYTES
    }

    /// Returns the bytes that have arrived, as long as the prefix is incomplete.
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// Tracks a part that doesn't end the call, and fails if the call is too large or not unary.
    /// The part has `arrived` bytes, and `chunk` is as much of its start as is known, which may be
    /// nothing.
    pub fn on_part(
        &mut self,
        chunk: &[u8],
        arrived: usize,
        rule: &Rule,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        if self.size == self.start.len() as u64 {
            self.start
                .extend(chunk.iter().take(PREFIX_BYTES - self.start.len()));
        }
        self.size = self.size.saturating_add(arrived as u64);

        let Some(prefix) = checked_prefix(&self.start, rule)? else {
            return Ok(());
        };
        if prefix.is_whole_at(self.size).map_err(not_unary)? {
            self.whole_at.get_or_insert(now);
        }

        Ok(())
    }

    /// Whether the whole message has arrived and only the end of the call is missing. Then
    /// `grpc_end_timeout` applies in place of `body_timeout`.
    pub const fn has_message(&self) -> bool {
        self.whole_at.is_some()
    }

    /// Fails if the call has stayed open for `grpc_end_timeout` after its message.
    pub fn on_ticked(&self, rule: &Rule, now: Timestamp) -> Result<(), Rejection> {
        if let Some(whole_at) = self.whole_at
            && let Some(calls) = &rule.grpc_calls
            && now.since(whole_at) >= calls.end_timeout
        {
            return Err(not_unary(CallError::StaysOpen));
        }

        Ok(())
    }
}

/// Checks the whole body of a call that has ended.
pub(super) fn check_ended(body: &[u8], rule: &Rule) -> Result<(), Rejection> {
    checked_prefix(body, rule)?;
    unary_message(body).map(drop).map_err(not_unary)
}

/// Parses the length prefix in `start`, and fails if it is invalid or announces too large a body.
/// Returns `None` if it is incomplete.
fn checked_prefix(start: &[u8], rule: &Rule) -> Result<Option<Prefix>, Rejection> {
    let prefix = Prefix::parse(start).map_err(not_unary)?;
    if prefix.is_some_and(|prefix| prefix.body_bytes > rule.max_request_body_bytes) {
        return Err(too_large(rule));
    }
    Ok(prefix)
}
