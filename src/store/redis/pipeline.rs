//! A pipelined stream to Redis. Replies arrive in order, in arbitrary chunks.
//!
//! This module does no I/O. A nonce ties each reply to its operation. After a wrong nonce or a
//! timeout the stream is closed, and its pending operations may have run.

use std::collections::VecDeque;

use super::command::{PendingCommand, Settled};
use super::context::Context;
use super::fault::Cause;
use super::resp::{DecodeError, decode};
use super::scheduler::{Attempt, Scheduler};
use super::transfer::MAX_RESPONSE_BYTES;
use crate::clock::Timestamp;

/// The size of a typical command.
const USUAL_COMMAND_BYTES: usize = 1024;

/// The operations on one stream.
#[derive(Debug, Default)]
pub struct Pipeline {
    waiting: Scheduler,
    /// The attempts that await their replies, in the order in which they were sent.
    sent: VecDeque<Attempt>,
    /// An incomplete reply.
    partial: Vec<u8>,
    /// At the last tick a reply was overdue.
    was_overdue: bool,
}

impl Pipeline {
    pub fn submit(&mut self, pending: PendingCommand) {
        self.waiting.push(pending);
    }

    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a command that was sent has no reply yet.
    #[must_use]
    pub fn awaits_reply(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether no operation is pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty()
    }

    /// Encodes the sendable commands as one message, which may be empty.
    pub fn next_message(&mut self, context: &mut Context, now: Timestamp) -> Vec<u8> {
        let mut message = Vec::new();
        while let Some(mut attempt) = self.waiting.pop(context, now) {
            message.reserve(USUAL_COMMAND_BYTES);
            attempt.pending.encode(&mut message, context, now);
            self.sent.push_back(attempt);
        }
        message
    }

    /// Decodes the replies in received bytes, and passes each to the oldest attempt that awaits
    /// one. Finished commands are added to `settled`, and an incomplete reply is kept for the next
    /// call.
    ///
    /// Returns `false` if the stream can't be trusted any more: close it and call `on_end`.
    #[must_use]
    pub fn on_data(
        &mut self,
        data: Vec<u8>,
        context: &mut Context,
        now: Timestamp,
        settled: &mut Vec<Settled>,
    ) -> bool {
        // Append in place, because a long reply arrives in many chunks.
        let data = if self.partial.is_empty() {
            data
        } else {
            let mut whole = std::mem::take(&mut self.partial);
            whole.extend_from_slice(&data);
            whole
        };

        let mut rest = data.as_slice();
        while !rest.is_empty() {
            let (reply, after) = match decode(rest) {
                Ok(decoded) => decoded,
                Err(DecodeError::Incomplete) => break,
                Err(DecodeError::Malformed) => return false,
            };

            let Some(attempt) = self.sent.pop_front() else {
                return false;
            };
            match self.waiting.on_reply(attempt, &reply, context, now) {
                Ok(done) => settled.extend(done),
                Err(attempt) => {
                    self.sent.push_front(attempt);
                    return false;
                }
            }
            rest = after;
        }

        if !rest.is_empty() && (self.sent.is_empty() || rest.len() > MAX_RESPONSE_BYTES) {
            return false;
        }

        let consumed_bytes = data.len().saturating_sub(rest.len());
        self.partial = data;
        self.partial.drain(..consumed_bytes);
        true
    }

    /// Retries or fails the closed stream's commands, which may have run.
    pub fn on_end(
        &mut self,
        cause: Cause,
        context: &mut Context,
        now: Timestamp,
        settled: &mut Vec<Settled>,
    ) {
        self.partial.clear();
        self.was_overdue = false;

        for attempt in std::mem::take(&mut self.sent) {
            settled.extend(self.waiting.on_lost(attempt, cause, context, now));
        }
    }

    /// Ends the waiting commands that have timed out. Returns `false` if a reply has been overdue
    /// for two ticks: close the stream and call `on_end`.
    #[must_use]
    pub fn on_tick(
        &mut self,
        context: &Context,
        now: Timestamp,
        settled: &mut Vec<Settled>,
    ) -> bool {
        self.waiting.expire(context, now, settled);

        // Wait one more tick: after a long iteration of the event loop, a tick may precede replies
        // that have already arrived.
        let is_overdue = self
            .sent
            .iter()
            .any(|attempt| attempt.pending.is_overdue(now));
        let was_overdue = std::mem::replace(&mut self.was_overdue, is_overdue);
        !(is_overdue && was_overdue)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::redis::SCRIPTS;

    #[test]
    fn the_beginning_of_a_reply_without_an_operation_ends_the_stream() {
        let mut context = Context::new(String::new(), SCRIPTS, Duration::from_secs(1));
        let mut pipeline = Pipeline::default();
        assert!(!pipeline.on_data(
            b"$999999999\r\n".to_vec(),
            &mut context,
            Timestamp::default(),
            &mut Vec::new()
        ));
    }
}
