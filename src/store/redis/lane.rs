//! A pipelined stream to Redis. Replies arrive in order, in arbitrary chunks.
//!
//! This module does no I/O. A nonce ties each reply to its operation. After a wrong nonce or a timeout the stream is closed, and its pending
//! operations may have run.

use std::collections::VecDeque;

use super::fault::Cause;
use super::job::{Context, Job, Queue, Settled};
use super::resp::{DecodeError, decode};
use crate::clock::Timestamp;

/// The limit on bytes in flight, which the last operation may exceed. Streams have no backpressure, so unread data stays in Envoy's
/// memory.
const MOST_BYTES_OUT: usize = 8 << 20;
/// The size of a typical command.
const USUAL_MESSAGE: usize = 1024;
/// Exceeds the largest record, which is about 17 MiB.
const LONGEST_REPLY: usize = 32 << 20;

/// The operations on one stream.
#[derive(Debug, Default)]
pub struct Lane {
    waiting: Queue,
    /// In-flight jobs in send order, with their lengths.
    out: VecDeque<(Job, usize)>,
    bytes_out: usize,
    /// An incomplete reply.
    partial: Vec<u8>,
    /// At the last tick a reply was overdue.
    was_overdue: bool,
}

impl Lane {
    pub fn submit(&mut self, job: Job) {
        self.waiting.push(job);
    }

    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether no operation is pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.out.is_empty()
    }

    /// Encodes the sendable jobs as one message, which may be empty.
    pub fn next_message(&mut self, context: &mut Context, now: Timestamp) -> Vec<u8> {
        let mut message = Vec::with_capacity(USUAL_MESSAGE);
        while self.bytes_out < MOST_BYTES_OUT
            && let Some(mut job) = self.waiting.pop()
        {
            let before = message.len();
            job.encode(&mut message, context, now);
            let length = message.len().saturating_sub(before);
            self.bytes_out = self.bytes_out.saturating_add(length);
            self.out.push_back((job, length));
        }
        message
    }

    /// Handles received bytes. On `false`, close the stream and call [`Self::on_end`].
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
            let Some((job, length)) = self.out.pop_front() else { return false };
            self.bytes_out = self.bytes_out.saturating_sub(length);
            match job.settle(&reply, context, now) {
                Settled::Strayed(job) => {
                    self.out.push_front((job, 0));
                    return false;
                }
                Settled::Again(job) => self.waiting.push(job),
                done @ (Settled::Answered(..) | Settled::Eviction(_)) => settled.push(done),
            }
            rest = after;
        }
        if !rest.is_empty() && (self.out.is_empty() || rest.len() > LONGEST_REPLY) {
            return false;
        }
        let read = data.len().saturating_sub(rest.len());
        self.partial = data;
        self.partial.drain(..read);
        true
    }

    /// Retries or fails the closed stream's jobs, which may have run.
    pub fn on_end(
        &mut self,
        cause: Cause,
        context: &mut Context,
        now: Timestamp,
        settled: &mut Vec<Settled>,
    ) {
        self.partial.clear();
        self.bytes_out = 0;
        self.was_overdue = false;
        for (job, _) in std::mem::take(&mut self.out).into_iter().rev() {
            match job.fail(cause, context, now) {
                Settled::Again(job) | Settled::Strayed(job) => self.waiting.push(job),
                done @ (Settled::Answered(..) | Settled::Eviction(_)) => settled.push(done),
            }
        }
    }

    /// Checks timeouts. On `false`, close the stream and call [`Self::on_end`].
    #[must_use]
    pub fn on_tick(&mut self, now: Timestamp, settled: &mut Vec<Settled>) -> bool {
        settled.extend(self.waiting.expire(now));
        // Wait one more tick: after a long iteration of the event loop, a tick may precede replies that have already arrived.
        let is_overdue = self.out.iter().any(|(job, _)| job.is_overdue(now));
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
        let mut lane = Lane::default();
        assert!(!lane.on_data(
            b"$999999999\r\n".to_vec(),
            &mut context,
            Timestamp::default(),
            &mut Vec::new()
        ));
    }
}
