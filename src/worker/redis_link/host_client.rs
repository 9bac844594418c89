//! Carries commands through the host's own Redis client. Each shard has a window of its own, so a
//! hung one holds no other up.

use rustc_hash::FxHashMap;

use super::Session;
use crate::clock::Timestamp;
use crate::store::redis::{Attempt, PendingCommand, Scheduler};
use crate::worker::host::{AnswerSize, CalloutId, Host};

/// Further shards share the windows of these.
const MAX_SHARDS: usize = 64;

const CLIENT_FAILS: &str = "no answer in time: is it up, and does store.redis.url lead to it?";

#[derive(Debug, Default)]
pub(super) struct Client {
    shards: Vec<Scheduler>,
    /// The commands in flight, with their shards.
    in_flight: FxHashMap<CalloutId, (usize, Attempt)>,
}

impl Client {
    pub fn submit<H: Host>(&mut self, host: &H, job: PendingCommand) {
        let shard = host.shard_of(job.slot()) % MAX_SHARDS;
        if shard >= self.shards.len() {
            self.shards.resize_with(shard + 1, Scheduler::default);
        }

        if let Some(waiting) = self.shards.get_mut(shard) {
            waiting.push(job);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.shards.iter().all(Scheduler::is_empty)
    }

    /// Sends as many waiting commands as each shard's window allows. Always returns `true`, because
    /// the client works in any callback and never needs another.
    pub fn send<H: Host>(&mut self, host: &mut H, session: &mut Session, now: Timestamp) -> bool {
        for (shard, waiting) in self.shards.iter_mut().enumerate() {
            if waiting.is_empty() {
                continue;
            }

            while let Some(mut attempt) = waiting.pop(&session.context, now) {
                let timeout = attempt.job.time_for_try(&session.context, now);
                let Ok(id) = host.command(&attempt.job.argv(&mut session.context, now), timeout)
                else {
                    session.settled.push(waiting.on_refused(attempt));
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
        let Some((waiting, attempt)) = self.take(id) else {
            return;
        };

        let reply = if size.lines == 0 {
            None
        } else {
            host.answer_body(size.body)
        };
        session.on_reply(waiting, attempt, reply.as_deref(), CLIENT_FAILS, now);
    }

    /// Handles a command that the client never wrote. It reports no fault, because the client has
    /// logged why it has no connection.
    pub fn on_unsent(&mut self, session: &mut Session, id: CalloutId, now: Timestamp) {
        let Some((waiting, attempt)) = self.take(id) else {
            return;
        };

        session.is_answered &= attempt.job.is_ring_append();
        session
            .settled
            .extend(waiting.on_unsent(attempt, &mut session.context, now));
    }

    fn take(&mut self, id: CalloutId) -> Option<(&mut Scheduler, Attempt)> {
        let (shard, attempt) = self.in_flight.remove(&id)?;
        Some((self.shards.get_mut(shard)?, attempt))
    }

    pub fn on_tick(&mut self, session: &mut Session, now: Timestamp) {
        for waiting in &mut self.shards {
            waiting.expire(&session.context, now, &mut session.settled);
        }
    }
}
