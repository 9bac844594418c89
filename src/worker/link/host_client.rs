//! Sends commands through the host's built-in Redis client. Each shard has its own scheduler, which
//! limits the commands in flight, so a shard that hangs doesn't delay the other shards.

use rustc_hash::FxHashMap;

use super::Session;
use crate::clock::Timestamp;
use crate::store::redis::{Attempt, PendingCommand, Scheduler};
use crate::worker::host::{AnswerSize, CalloutId, Host};

/// If a cluster has more shards than this, several shards share a scheduler.
const MAX_SHARDS: usize = 64;

const NO_REPLY_FAULT: &str = "no answer in time: is it up, and does store.redis.url lead to it?";

#[derive(Debug, Default)]
pub(super) struct Client {
    schedulers: Vec<Scheduler>,
    /// The commands in flight, each with the index of its shard's scheduler.
    in_flight: FxHashMap<CalloutId, (usize, Attempt)>,
}

impl Client {
    pub fn submit<H: Host>(&mut self, host: &H, pending: PendingCommand) {
        let shard = host.shard_of(pending.slot()) % MAX_SHARDS;
        if shard >= self.schedulers.len() {
            self.schedulers.resize_with(shard + 1, Scheduler::default);
        }

        if let Some(scheduler) = self.schedulers.get_mut(shard) {
            scheduler.push(pending);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.schedulers.iter().all(Scheduler::is_empty)
    }

    /// Sends as many waiting commands as each scheduler allows. Always returns `true`, because the
    /// host's client can send from any callback, so the worker needn't ask for another callback.
    pub fn send<H: Host>(&mut self, host: &mut H, session: &mut Session, now: Timestamp) -> bool {
        for (shard, scheduler) in self.schedulers.iter_mut().enumerate() {
            if scheduler.is_empty() {
                continue;
            }

            while let Some(mut attempt) = scheduler.pop(&session.context, now) {
                let timeout = attempt.pending.time_for_try(&session.context, now);
                let Ok(id) =
                    host.command(&attempt.pending.argv(&mut session.context, now), timeout)
                else {
                    session.settled.push(scheduler.on_refused(attempt));
                    break;
                };
                self.in_flight.insert(id, (shard, attempt));
            }
        }

        true
    }

    pub fn on_callout<H: Host>(
        &mut self,
        host: &H,
        session: &mut Session,
        id: CalloutId,
        size: AnswerSize,
        now: Timestamp,
    ) {
        let Some((scheduler, attempt)) = self.take_in_flight(id) else {
            return;
        };

        let has_failed = size.lines == 0;
        let reply = if has_failed {
            None
        } else {
            host.answer_body(size.body)
        };
        session.on_reply(scheduler, attempt, reply.as_deref(), NO_REPLY_FAULT, now);
    }

    /// Handles a command that the host's client never sent to Redis. No fault is reported, because
    /// that client has already logged why it has no connection.
    pub fn on_unsent(&mut self, session: &mut Session, id: CalloutId, now: Timestamp) {
        let Some((scheduler, attempt)) = self.take_in_flight(id) else {
            return;
        };

        if !attempt.pending.is_ring_append() {
            session.is_answered = false;
        }
        session
            .settled
            .extend(scheduler.on_unsent(attempt, &mut session.context, now));
    }

    pub fn on_tick(&mut self, session: &mut Session, now: Timestamp) {
        for scheduler in &mut self.schedulers {
            scheduler.expire(&session.context, now, &mut session.settled);
        }
    }

    fn take_in_flight(&mut self, id: CalloutId) -> Option<(&mut Scheduler, Attempt)> {
        let (shard, attempt) = self.in_flight.remove(&id)?;
        Some((self.schedulers.get_mut(shard)?, attempt))
    }
}
