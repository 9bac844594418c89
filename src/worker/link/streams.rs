//! Carries commands on streams that stay open. Each stream serves a range of slots, so a hung shard
//! blocks only its own range.

use std::time::Duration;

use super::peer::Peer;
use super::reconnect::{Reconnect, SHORT_COMMAND};
use super::{Session, UNKNOWN_CLUSTER};
use crate::clock::Timestamp;
use crate::config::RedisConfig;
use crate::store::redis::service::{FAREWELL, GREETING};
use crate::store::redis::slot::{part_of, range_of_slot};
use crate::store::redis::{Cause, Context, PendingCommand, Pipeline};
use crate::worker::error::SetupError;
use crate::worker::host::{CalloutError, Host, PipeId, PipeTarget};

/// How many streams in a row are reopened at once after the store service has not greeted them.
/// Envoy chooses an instance for each, and may not know yet that one is gone.
const PROMPT_REOPENS: u8 = 6;

const NO_STREAM_TO_SERVICE: &str =
    "the stream to the store service can't be opened: store.redis.cluster has no healthy endpoint";
const NO_STREAM: &str =
    "the stream to Redis can't be opened: store.redis.cluster has no healthy endpoint";

#[derive(Debug)]
pub(super) struct Streams {
    route: Route,
    /// Nothing is sent before this time: see [`Self::on_data`].
    paused_until: Timestamp,
    reconnect: Reconnect,
    streams: Vec<Stream>,
}

/// What all streams have in common.
#[derive(Debug)]
struct Route {
    peer: Peer,
    target: PipeTarget,
    /// The pause before a stream that has failed is opened again.
    reopen_pause: Duration,
}

#[derive(Debug, Default)]
struct Stream {
    pipeline: Pipeline,
    pipe: Option<PipeId>,
    phase: Phase,
    /// The current stream has received data.
    has_answered: bool,
    /// The stream is delivering data. If that is its last, a write makes Envoy close it
    /// re-entrantly, and the VM traps.
    is_delivering: bool,
    /// The earliest reconnect time after a failure.
    reopen_at: Timestamp,
    /// How many streams in a row have ended without data.
    silent_ends: u8,
}

/// Where an open stream stands. A stream to the link has no greeting.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The stream waits for the store service's greeting.
    Opening { until: Timestamp, was_overdue: bool },
    #[default]
    Ready,
    /// The stream takes no more commands, and is closed after its last reply.
    Leaving,
}

/// What a reconnect allows the streams to do.
enum Traffic {
    Allowed,
    Silenced,
    /// The reconnect can go on only in another callback.
    NeedsCallback,
}

impl Streams {
    pub fn open(settings: &RedisConfig, context: &Context) -> Result<Self, SetupError> {
        let (peer, target) = Peer::from_settings(settings, context.attempt_timeout().as_millis())?;
        Ok(Self {
            route: Route {
                peer,
                target,
                reopen_pause: settings.timeout / 8,
            },
            paused_until: Timestamp::default(),
            reconnect: Reconnect::default(),
            streams: (0..settings.streams).map(|_| Stream::default()).collect(),
        })
    }

    /// Queues a command on the stream that serves its slot.
    pub fn submit(&mut self, pending: PendingCommand) {
        let index = part_of(range_of_slot(pending.slot()), self.streams.len());
        if let Some(stream) = self.streams.get_mut(index) {
            stream.pipeline.submit(pending);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.streams.iter().all(|stream| stream.pipeline.is_idle())
    }

    /// Sends the waiting commands of all streams, unless a pause or a reconnect keeps them silent.
    /// Returns `false` if another callback is needed.
    pub fn send<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        now: Timestamp,
        may_open: bool,
    ) -> bool {
        if now < self.paused_until {
            return true;
        }
        match self.continue_reconnect(host, &mut session.context, now) {
            Traffic::Allowed => {}
            Traffic::Silenced => return true,
            Traffic::NeedsCallback => return false,
        }

        let mut is_done = true;
        for stream in &mut self.streams {
            is_done &= stream.send(host, session, &self.route, now, may_open);
        }
        is_done
    }

    /// Starts or advances a reconnect to Redis: see the module `reconnect`. The store service needs
    /// none, because it replaces its own connections.
    fn continue_reconnect<H: Host>(
        &mut self,
        host: &mut H,
        context: &mut Context,
        now: Timestamp,
    ) -> Traffic {
        let is_needed =
            std::mem::take(&mut context.needs_new_connection) && !self.route.peer.is_service();

        match self.reconnect {
            Reconnect::NotNeeded if is_needed => {
                self.reconnect = Reconnect::after(now, context.attempt_timeout())
            }
            Reconnect::DueAt(due) if now >= due => {
                return self.send_short_command(host, context, now);
            }
            Reconnect::SilentUntil(end) if now < end => return Traffic::Silenced,
            Reconnect::SilentUntil(_) => self.end_reconnect(),
            Reconnect::NotNeeded | Reconnect::DueAt(_) => {}
        }
        Traffic::Allowed
    }

    /// Sends the short command that makes the proxy reconnect, once no reply is outstanding.
    fn send_short_command<H: Host>(
        &mut self,
        host: &mut H,
        context: &Context,
        now: Timestamp,
    ) -> Traffic {
        if self
            .streams
            .iter()
            .any(|stream| stream.pipeline.awaits_reply())
        {
            return Traffic::Silenced;
        }
        if self.streams.iter().any(|stream| stream.is_delivering) {
            return Traffic::NeedsCallback;
        }

        // Without a stream, the next command opens one first.
        let Some(pipe) = self.streams.iter().find_map(|stream| stream.pipe) else {
            return Traffic::Allowed;
        };
        host.write_pipe(pipe, SHORT_COMMAND);
        self.reconnect = Reconnect::SilentUntil(now.after(context.attempt_timeout()));
        Traffic::Silenced
    }

    /// Ends a reconnect, and marks all streams to be closed.
    fn end_reconnect(&mut self) {
        self.reconnect = Reconnect::NotNeeded;
        for stream in &mut self.streams {
            stream.phase = Phase::Leaving;
        }
    }

    /// Passes received bytes to the stream of `pipe`. Unexpected data ends that stream and its
    /// pending attempts. During the silence of a reconnect, any data ends the reconnect instead.
    pub fn on_data<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        pipe: PipeId,
        size: usize,
        now: Timestamp,
    ) {
        let data = host.pipe_data(size).unwrap_or_default();
        let Some(stream) = find_by_pipe(&mut self.streams, pipe) else {
            return;
        };
        let peer = self.route.peer;
        stream.is_delivering = true;

        if let Reconnect::SilentUntil(_) = self.reconnect {
            return self.end_reconnect();
        }
        // The reply to the short command, which has come late or in pieces.
        if !peer.is_service() && stream.phase == Phase::Leaving {
            return;
        }

        if stream.receive(data, peer, session, now) {
            stream.has_answered = true;
            stream.silent_ends = 0;
            return;
        }

        session.report(peer.stray_reply_advice());
        if peer.is_service() {
            stream.phase = Phase::Leaving;
            stream.reopen_at = now.after(self.route.reopen_pause);
        } else {
            // If a new stream begins with a wrong reply, the connection of `redis_proxy` to Redis
            // has lost one. Each command then brings the reply of another, and only a silence of
            // `op_timeout` makes the proxy reconnect.
            if !stream.has_answered {
                self.paused_until = now.after(session.context.attempt_timeout());
            }
            stream.close(host);
        }
        stream.pipeline.on_end(
            Cause::StrayReply,
            &mut session.context,
            now,
            &mut session.settled,
        );
    }

    pub fn end_data(&mut self) {
        for stream in &mut self.streams {
            stream.is_delivering = false;
        }
    }

    /// Handles a stream that has ended with this gRPC `status`. If it never received data, the next
    /// one opens only after a pause, except for `PROMPT_REOPENS` tries of the store service.
    pub fn on_end<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        pipe: PipeId,
        status: u32,
        now: Timestamp,
    ) {
        let Some(stream) = find_by_pipe(&mut self.streams, pipe) else {
            return;
        };

        let peer = self.route.peer;
        let mut advice = peer.refusal_advice(status);
        if !stream.has_answered {
            stream.silent_ends = stream.silent_ends.saturating_add(1);
            if !peer.is_service() || stream.silent_ends > PROMPT_REOPENS {
                stream.reopen_at = now.after(self.route.reopen_pause);
                advice = advice.or(Some(peer.silence_advice()));
            }
        }

        stream.give_up(host, session, advice, now);
    }

    /// Expires waiting commands, and gives up each stream whose reply or greeting is overdue.
    pub fn on_tick<H: Host>(&mut self, host: &mut H, session: &mut Session, now: Timestamp) {
        for stream in &mut self.streams {
            let is_on_time = stream
                .pipeline
                .on_tick(&session.context, now, &mut session.settled);
            if !is_on_time || stream.check_greeting_overdue(now) {
                let advice = (!stream.has_answered).then(|| self.route.peer.silence_advice());
                stream.give_up(host, session, advice, now);
            }
        }
    }

    pub fn close<H: Host>(&mut self, host: &mut H) {
        for stream in &mut self.streams {
            stream.close(host);
        }
    }
}

fn find_by_pipe(streams: &mut [Stream], pipe: PipeId) -> Option<&mut Stream> {
    streams.iter_mut().find(|stream| stream.pipe == Some(pipe))
}

impl Stream {
    /// Writes the waiting commands. Before that, closes the stream if it is leaving, and opens one
    /// if there is none. Returns `false` if another callback is needed.
    fn send<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        route: &Route,
        now: Timestamp,
        may_open: bool,
    ) -> bool {
        if self.phase == Phase::Leaving && !self.pipeline.awaits_reply() {
            // Envoy may be amid several messages of this stream, also in a request's callback, and
            // a close frees their receiver.
            if self.is_delivering || !may_open {
                return false;
            }
            self.close(host);
        }

        if !self.pipeline.has_waiting() {
            return true;
        }

        if self.pipe.is_none() && now >= self.reopen_at {
            if !may_open {
                return false;
            }
            self.open(host, session, route, now);
        }
        let (Some(pipe), Phase::Ready) = (self.pipe, self.phase) else {
            return true;
        };
        if self.is_delivering {
            return false;
        }

        let message = self.pipeline.next_message(&mut session.context, now);
        // A failed write shows up later as a stream close or a timeout.
        if !message.is_empty() {
            host.write_pipe(pipe, &message);
        }
        true
    }

    /// Opens the pipe, or else reports why it can't be opened and delays the next try.
    fn open<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        route: &Route,
        now: Timestamp,
    ) {
        match host.open_pipe(&route.target) {
            Ok(pipe) => {
                self.pipe = Some(pipe);
                self.has_answered = false;
                if route.peer.is_service() {
                    let until = now.after(session.context.attempt_timeout());
                    self.phase = Phase::Opening {
                        until,
                        was_overdue: false,
                    };
                }
            }
            Err(error) => {
                self.reopen_at = now.after(route.reopen_pause);
                session.report(match error {
                    CalloutError::UnknownCluster => UNKNOWN_CLUSTER,
                    CalloutError::Unreachable if route.peer.is_service() => NO_STREAM_TO_SERVICE,
                    CalloutError::Unreachable => NO_STREAM,
                });
            }
        }
    }

    /// Handles the store service's greeting or farewell, or replies to commands. Returns whether
    /// the data was expected.
    fn receive(
        &mut self,
        data: Vec<u8>,
        peer: Peer,
        session: &mut Session,
        now: Timestamp,
    ) -> bool {
        if let Phase::Opening { .. } = self.phase {
            self.phase = Phase::Ready;
            return data == GREETING;
        }
        if peer.is_service() && data == FAREWELL {
            self.phase = Phase::Leaving;
            return true;
        }

        let is_expected =
            self.pipeline
                .on_data(data, &mut session.context, now, &mut session.settled);
        session.is_answered |= is_expected;
        is_expected
    }

    /// Notes whether the greeting is overdue, and returns whether it already was at the previous
    /// tick. It gets that extra tick because, like a reply, it may have arrived without being
    /// delivered yet.
    fn check_greeting_overdue(&mut self, now: Timestamp) -> bool {
        let Phase::Opening { until, was_overdue } = &mut self.phase else {
            return false;
        };
        std::mem::replace(was_overdue, now >= *until)
    }

    /// Closes a stream that has ended or is overdue, and ends its pending attempts as unanswered.
    /// `advice` goes to the log.
    fn give_up<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        advice: Option<&'static str>,
        now: Timestamp,
    ) {
        if let Some(advice) = advice {
            session.report(advice);
        }
        session.is_answered = false;

        // Close even an ended stream, or Envoy leaks its entry.
        self.close(host);
        self.pipeline.on_end(
            Cause::NoAnswer,
            &mut session.context,
            now,
            &mut session.settled,
        );
    }

    fn close<H: Host>(&mut self, host: &mut H) {
        self.phase = Phase::Ready;
        if let Some(pipe) = self.pipe.take() {
            host.close_pipe(pipe);
        }
    }
}
