//! Carries commands on streams that stay open. Each stream serves a range of slots, so a hung shard blocks only its own range.

use std::time::Duration;

use super::{Session, UNKNOWN_CLUSTER};
use crate::clock::Timestamp;
use crate::config::RedisConfig;
use crate::store::redis::slot::{part_of, range_of_slot};
use crate::store::redis::{Cause, PendingCommand, Pipeline};
use crate::worker::host::{CalloutError, Host, PipeId, PipeTarget};

const NO_STREAM: &str = "the stream to Redis can't be opened: store.redis.cluster has no healthy endpoint";
const NOTHING_ANSWERED: &str = "nothing was answered on the stream to Redis: is Redis up, and does store.redis.cluster lead to the \
    listener redis_proxy, as TCP and through its framing filter? docs/redis.md has the link and its mistakes";
const STRAY_REPLY: &str = "a reply on the stream to Redis was not the expected one, so the filter closed the stream: does store.redis.cluster \
    lead to the listener redis_proxy, as TCP and through its framing filter?";

#[derive(Debug)]
pub(super) struct Streams {
    target: PipeTarget,
    /// The pause before a stream that has failed is opened again.
    reopen_pause: Duration,
    /// Nothing is sent before this time: see [`Self::on_data`].
    paused_until: Timestamp,
    streams: Vec<Stream>,
}

#[derive(Debug, Default)]
struct Stream {
    pipeline: Pipeline,
    pipe: Option<PipeId>,
    /// The current stream has received data.
    has_answered: bool,
    /// The stream is delivering data. If that is its last, a write makes Envoy close it re-entrantly, and the VM traps.
    is_delivering: bool,
    /// The earliest reconnect time after a failure.
    reopen_at: Timestamp,
}

impl Streams {
    pub fn new(settings: &RedisConfig) -> Self {
        let streams = (0..settings.streams).map(|_| Stream::default()).collect();
        let target = PipeTarget { cluster: settings.cluster.clone(), authority: None, headers: Vec::new() };
        let reopen_pause = settings.timeout / 8;
        Self { target, reopen_pause, paused_until: Timestamp::default(), streams }
    }

    pub fn submit(&mut self, job: PendingCommand) {
        let at = part_of(range_of_slot(job.slot()), self.streams.len());
        if let Some(stream) = self.streams.get_mut(at) {
            stream.pipeline.submit(job);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.streams.iter().all(|stream| stream.pipeline.is_idle())
    }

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
        let mut is_done = true;
        for stream in self.streams.iter_mut().filter(|stream| stream.pipeline.has_waiting()) {
            if stream.pipe.is_none() && now >= stream.reopen_at {
                is_done &= may_open;
                if may_open {
                    stream.open(host, session, &self.target, now.after(self.reopen_pause));
                }
            }
            let Some(pipe) = stream.pipe else { continue };
            if stream.is_delivering {
                is_done = false;
                continue;
            }
            let message = stream.pipeline.next_message(&mut session.context, now);
            // A failed write shows up later as a stream close or a timeout.
            if !message.is_empty() {
                host.write_pipe(pipe, &message);
            }
        }
        is_done
    }

    pub fn on_data<H: Host>(
        &mut self,
        host: &mut H,
        session: &mut Session,
        pipe: PipeId,
        size: usize,
        now: Timestamp,
    ) {
        let data = host.pipe_data(size).unwrap_or_default();
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.pipe == Some(pipe)) else { return };
        stream.is_delivering = true;
        if stream.pipeline.on_data(data, &mut session.context, now, &mut session.settled) {
            stream.has_answered = true;
            session.is_answered = true;
        } else {
            // If a new stream begins with a wrong reply, the connection of `redis_proxy` to Redis has lost one. Each command then
            // brings the reply of another, and only a silence of `op_timeout` makes the proxy reconnect.
            if !stream.has_answered {
                self.paused_until = now.after(session.context.attempt_timeout());
            }
            session.report(STRAY_REPLY);
            stream.give_up(host, session, Cause::StrayReply, now);
        }
    }

    pub fn end_data(&mut self) {
        self.streams.iter_mut().for_each(|stream| stream.is_delivering = false);
    }

    pub fn on_end<H: Host>(&mut self, host: &mut H, session: &mut Session, pipe: PipeId, now: Timestamp) {
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.pipe == Some(pipe)) else { return };
        if !stream.has_answered {
            stream.reopen_at = now.after(self.reopen_pause);
        }
        stream.on_silence(host, session, now);
    }

    pub fn on_tick<H: Host>(&mut self, host: &mut H, session: &mut Session, now: Timestamp) {
        for stream in &mut self.streams {
            if !stream.pipeline.on_tick(&session.context, now, &mut session.settled) {
                stream.on_silence(host, session, now);
            }
        }
    }

    pub fn close<H: Host>(&mut self, host: &mut H) {
        self.streams
            .iter_mut()
            .filter_map(|stream| stream.pipe.take())
            .for_each(|pipe| host.close_pipe(pipe));
    }
}

impl Stream {
    fn open<H: Host>(&mut self, host: &mut H, session: &mut Session, target: &PipeTarget, later: Timestamp) {
        match host.open_pipe(target) {
            Ok(pipe) => {
                self.pipe = Some(pipe);
                self.has_answered = false;
            }
            Err(error) => {
                self.reopen_at = later;
                session.report(match error {
                    CalloutError::UnknownCluster => UNKNOWN_CLUSTER,
                    CalloutError::Unreachable => NO_STREAM,
                });
            }
        }
    }

    /// The stream has ended, or a reply is overdue.
    fn on_silence<H: Host>(&mut self, host: &mut H, session: &mut Session, now: Timestamp) {
        if !self.has_answered {
            session.report(NOTHING_ANSWERED);
        }
        session.is_answered = false;
        self.give_up(host, session, Cause::NoAnswer, now);
    }

    fn give_up<H: Host>(&mut self, host: &mut H, session: &mut Session, cause: Cause, now: Timestamp) {
        // Close even an ended stream, or Envoy leaks its entry.
        if let Some(pipe) = self.pipe.take() {
            host.close_pipe(pipe);
        }
        self.pipeline.on_end(cause, &mut session.context, now, &mut session.settled);
    }
}
