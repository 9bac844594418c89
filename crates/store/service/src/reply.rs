//! Turns the outcomes of commands into replies, and sends them in the order of the commands.
//!
//! A budget is a semaphore that bounds bytes or commands.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use idempotency::store::redis::service::{NO_REPLY, NOT_SENT};
use idempotency_redis_client::Outcome;
use tokio::sync::{mpsc, oneshot};

use crate::message::HEADER_BYTES;
use crate::metrics::Metrics;
use crate::refusal::{OfCommand, REPLIES_TOO_LARGE};
use crate::state::{Budget, Permit, State};

/// A message of this size takes no further reply.
const FULL_MESSAGE_BYTES: usize = 64 << 10;

/// RESP bytes, or a message of them, with their permits from the budgets for replies.
pub struct Reply {
    bytes: Vec<u8>,
    permits: Vec<Permit>,
}

pub type PendingReply = oneshot::Receiver<Reply>;

/// The replies that a stream owes, in order.
pub struct Replies {
    queue: mpsc::Receiver<PendingReply>,
    /// The oldest pending reply, once it has left `queue`. It is kept here so that a cancelled wait
    /// doesn't lose it.
    first: Option<PendingReply>,
}

/// The body of a stream's response.
pub struct Frames(pub mpsc::Receiver<Frame<Bytes>>);

impl Reply {
    /// Turns a command's outcome into its reply, and counts it. A reply that doesn't fit
    /// `stream_budget` or the shared budget is replaced by an error. The filter takes `NOT_SENT` as
    /// proof that nothing has run.
    pub fn count_and_build(outcome: Outcome, state: &State, stream_budget: &Budget) -> Self {
        let metrics = &state.metrics;
        match outcome {
            Outcome::Reply(bytes) => {
                if bytes.starts_with(b"-") {
                    metrics.failed.inc();
                } else {
                    metrics.replied.inc();
                }

                let of_stream = stream_budget.try_take(bytes.len());
                let shared = state.reply_bytes.try_take(bytes.len());
                match (of_stream, shared) {
                    (Some(of_stream), Some(shared)) => Self {
                        bytes,
                        permits: vec![of_stream, shared],
                    },
                    _ => Self::refuse(REPLIES_TOO_LARGE, metrics),
                }
            }
            Outcome::Missing => {
                metrics.unanswered.inc();
                Self::lost()
            }
            Outcome::Unsent => {
                metrics.unsent.inc();
                Self::error(NOT_SENT, "the store service has no connection to its store")
            }
        }
    }

    /// Counts and logs a refusal, and returns it as an error reply.
    pub fn refuse(refusal: OfCommand, metrics: &Metrics) -> Self {
        metrics.report_refusal(&refusal);
        Self::error(refusal.code, refusal.text)
    }

    fn lost() -> Self {
        Self::error(
            NO_REPLY,
            "the store didn't answer the store service in time",
        )
    }

    fn error(code: &str, text: &str) -> Self {
        Self {
            bytes: format!("-{code} - {text}\r\n").into_bytes(),
            permits: Vec::new(),
        }
    }
}

impl AsRef<[u8]> for Reply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Replies {
    pub const fn new(queue: mpsc::Receiver<PendingReply>) -> Self {
        Self { queue, first: None }
    }

    /// Waits for the next reply, and returns one message of all that are ready. Cancelling it loses
    /// nothing.
    pub async fn next_message(&mut self) -> Option<Bytes> {
        let first = match &mut self.first {
            Some(first) => first,
            none => none.insert(self.queue.recv().await?),
        };
        let first = first.await.unwrap_or_else(|_| Reply::lost());
        self.first = None;

        let mut length = first.bytes.len();
        let mut ready = vec![first];
        while length < FULL_MESSAGE_BYTES
            && let Some(reply) = self.next_ready()
        {
            length += reply.bytes.len();
            ready.push(reply);
        }

        let mut message = Reply {
            bytes: begin_message(length),
            permits: Vec::with_capacity(2 * ready.len()),
        };
        for reply in ready {
            message.bytes.extend_from_slice(&reply.bytes);
            message.permits.extend(reply.permits);
        }

        // The message owns its permits from the budgets, so they are given back only when its bytes
        // have been sent.
        Some(Bytes::from_owner(message))
    }

    /// Takes the next reply if it is ready. One that is still pending is kept in `first`.
    fn next_ready(&mut self) -> Option<Reply> {
        let mut pending = self.queue.try_recv().ok()?;
        match pending.try_recv() {
            Ok(reply) => Some(reply),
            Err(oneshot::error::TryRecvError::Closed) => Some(Reply::lost()),
            Err(oneshot::error::TryRecvError::Empty) => {
                self.first = Some(pending);
                None
            }
        }
    }
}

/// Frames the greeting or the farewell, which answer no command, as a gRPC message.
pub fn notice(text: &[u8]) -> Bytes {
    let mut message = begin_message(text.len());
    message.extend_from_slice(text);
    message.into()
}

/// Returns the header of an uncompressed gRPC message, with capacity for its `length` bytes. The
/// budgets keep `length` far below 4 GiB.
fn begin_message(length: usize) -> Vec<u8> {
    let mut message = Vec::with_capacity(HEADER_BYTES + length);
    message.push(0);
    message.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    message
}

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|frame| frame.map(Ok))
    }
}
