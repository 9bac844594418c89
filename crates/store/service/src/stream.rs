//! One stream of the filter: hands its commands to the store, and sends the replies back.
//!
//! A retired connection is about to close: it admits no new stream, and its streams are asked to
//! move to another. The greeting is the stream's first message, and the farewell is the one that
//! asks the filter to move. A budget is a semaphore that bounds bytes or commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::{Frame, Incoming};
use idempotency::http::grpc::STATUS;
use idempotency::store::redis::service::{FAREWELL, GREETING, status};
use idempotency_redis_client::Outcome;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::message::{Message, Messages, take_command};
use crate::refusal::{OVERLOADED, OfCommand, OfStream, UNREAD_REPLIES};
use crate::reply::{PendingReply, Replies, Reply, notice};
use crate::script::{self, Script};
use crate::state::{Budget, Permit, State};

/// The least timeout of a command, however short the filter's is, because a command that times out
/// costs all streams their connection to Redis. Redis ignores a command that comes too late for its
/// filter.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
/// Half of the longest `store.redis.timeout`.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(15);
/// For a filter that doesn't name its timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

/// The status and the message of a stream that ends because its connection does.
pub const RETIRED: (u32, &str) = (
    status::UNAVAILABLE,
    "this connection is closing: open another stream",
);

pub struct Stream {
    pub state: Arc<State>,
    /// How long the filter waits for a reply. Only a filter that says so understands the greeting
    /// and the farewell.
    pub filter_timeout: Option<Duration>,
    /// Whether the connection is about to close.
    pub is_retired: watch::Sender<bool>,
    pub frames: mpsc::Sender<Frame<Bytes>>,
}

/// A command that the store has, with what it holds until its outcome.
struct SentCommand {
    /// Its share of the budget for commands.
    command_permit: Option<Permit>,
    /// Its message's share of the budget for bytes.
    message_permit: Arc<Permit>,
    state: Arc<State>,
    /// The stream's budget for replies.
    reply_bytes: Budget,
    arrived_at: Instant,
    reply: oneshot::Sender<Reply>,
}

impl Stream {
    /// Reads commands and writes replies at the same time until either side ends the stream, then
    /// sends the gRPC status. Commands that were not handed to the store by then are never sent.
    pub async fn run(self, body: Incoming) {
        let (queue, pending) = mpsc::channel(self.state.settings.limits.stream_commands);

        let read = async {
            // Dropping the queue lets `write` end.
            let queue = queue;
            Ok(tokio::select! {
                biased;
                () = self.wait_for_end_of_grace() => RETIRED,
                end = self.read(body, &queue) => match end {
                    Ok(()) => (status::OK, ""),
                    Err(refusal) => {
                        self.state.metrics.report_refusal(&refusal);
                        (refusal.code, refusal.text)
                    }
                },
            })
        };

        let run_to_end = async {
            let write = async { self.write(Replies::new(pending)).await.ok_or(()) };
            let (end, ()) = tokio::try_join!(read, write).ok()?;
            self.send(Frame::trailers(status_lines(end))).await
        };

        tokio::select! {
            biased;
            () = self.frames.closed() => {}
            _ = run_to_end => {}
        }
    }

    /// Reads the stream's commands, hands each to the store or refuses it, and queues its pending
    /// reply. It waits while the queue or a budget is exhausted. An error ends the stream.
    async fn read(
        &self,
        body: Incoming,
        queue: &mpsc::Sender<PendingReply>,
    ) -> Result<(), OfStream> {
        let state = &*self.state;
        let limits = &state.settings.limits;
        let command_timeout = self.command_timeout();
        let mut messages = Messages::new(body);
        let reply_bytes = Budget::new(limits.stream_reply_bytes);

        while let Some(Message {
            bytes,
            permit,
            arrived_at,
        }) = messages.next(limits, &state.command_bytes).await?
        {
            let permit = Arc::new(permit);
            let mut rest = &*bytes;

            while !rest.is_empty() {
                let words = take_command(&mut rest)?;

                // The reply takes its place in the queue before the command runs, which keeps the
                // replies in order.
                let Ok(queue_slot) = queue.reserve().await else {
                    return Ok(());
                };
                let command_permit = state.commands.take(1).await;
                let (reply, pending) = oneshot::channel();
                queue_slot.send(pending);

                let is_late = arrived_at.elapsed() >= command_timeout;
                let script = match self.check(&words, is_late) {
                    Ok(script) => script,
                    Err(refusal) => {
                        let _ = reply.send(Reply::refuse(refusal, &state.metrics));
                        continue;
                    }
                };

                let command = SentCommand {
                    command_permit,
                    message_permit: Arc::clone(&permit),
                    state: Arc::clone(&self.state),
                    reply_bytes: reply_bytes.clone(),
                    arrived_at,
                    reply,
                };
                state
                    .store
                    .send(script, &words, command_timeout, move |outcome| {
                        command.finish(outcome)
                    });
            }
        }

        Ok(())
    }

    /// Returns how long a command may take. That is less than the filter's timeout, so that the
    /// error for a command without a reply arrives before the filter gives the whole stream up.
    fn command_timeout(&self) -> Duration {
        match self.filter_timeout {
            Some(time) => (time * 4 / 5).clamp(MIN_TIMEOUT, MAX_TIMEOUT),
            None => DEFAULT_TIMEOUT,
        }
    }

    /// Returns the script that a command calls. Fails if the script or the key is not allowed, or
    /// if the command `is_late`: it has used up its timeout waiting for its turn.
    fn check(&self, words: &[&[u8]], is_late: bool) -> Result<Script, OfCommand> {
        let script = script::check(words, &self.state.settings.key_prefix)?;
        if is_late { Err(OVERLOADED) } else { Ok(script) }
    }

    /// Sends the replies in order until the queue ends. A filter that understands them also gets
    /// the greeting first, and the farewell when the connection is retired. Returns `None` if the
    /// peer doesn't take a message.
    async fn write(&self, mut replies: Replies) -> Option<()> {
        let mut owes_farewell = self.filter_timeout.is_some();
        if owes_farewell {
            self.send(Frame::data(notice(GREETING))).await?;
        }

        let mut retired = std::pin::pin!(self.wait_until_retired());
        loop {
            let message = tokio::select! {
                biased;
                () = &mut retired, if owes_farewell => {
                    owes_farewell = false;
                    notice(FAREWELL)
                }
                message = replies.next_message() => match message {
                    Some(message) => message,
                    None => return Some(()),
                },
            };
            self.send(Frame::data(message)).await?;
        }
    }

    /// Sends one frame, or returns `None` if the peer is gone or doesn't take it in time. The
    /// latter also retires the connection.
    async fn send(&self, frame: Frame<Bytes>) -> Option<()> {
        let sent = timeout(self.state.settings.limits.patience, self.frames.send(frame)).await;
        if sent.is_err() {
            self.state.metrics.report_refusal(&UNREAD_REPLIES);
            // Only the end of the connection frees what HTTP/2 has buffered.
            self.is_retired.send_replace(true);
        }
        sent.ok()?.ok()
    }

    async fn wait_until_retired(&self) {
        let _ = self
            .is_retired
            .subscribe()
            .wait_for(|is_retired| *is_retired)
            .await;
    }

    /// Waits until the connection is retired, and then for as long as a filter that gets the
    /// farewell may take to leave.
    async fn wait_for_end_of_grace(&self) {
        self.wait_until_retired().await;
        if self.filter_timeout.is_some() {
            sleep(self.state.settings.limits.patience).await;
        }
    }
}

impl SentCommand {
    /// Releases the command's permits, and hands its reply to the stream.
    fn finish(self, outcome: Result<Outcome, OfCommand>) {
        drop(self.command_permit);
        drop(self.message_permit);

        let metrics = &self.state.metrics;
        metrics
            .duration
            .observe(self.arrived_at.elapsed().as_secs_f64());

        let reply = match outcome {
            Ok(outcome) => Reply::count_and_build(outcome, &self.state, &self.reply_bytes),
            Err(refusal) => Reply::refuse(refusal, metrics),
        };
        let _ = self.reply.send(reply);
    }
}

/// The trailers that end a gRPC stream with this status and message.
pub fn status_lines((status, message): (u32, &'static str)) -> HeaderMap {
    let mut lines = HeaderMap::new();
    lines.insert(STATUS, status.into());
    if let Ok(text) = HeaderValue::from_str(message) {
        lines.insert(HeaderName::from_static("grpc-message"), text);
    }
    lines
}
