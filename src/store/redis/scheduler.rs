//! Decides which command is sent next on one path to Redis, and how much of a response it carries.
//!
//! A path is the stream or the gateway that carries the commands. The window limits the bytes under
//! way. A range of hash slots stands for a shard: it is failing if its latest attempt has failed,
//! and its commands are then suspect and wait in queues of their own.

use super::command::{PendingCommand, Settled};
use super::context::Context;
use super::fault::{Cause, Fault};
use super::queue::FairQueue;
use super::resp::Value;
use super::slot::{RANGES, range_of_slot};
use super::window::{ByClass, Charge, Class, Window};
use crate::clock::Timestamp;

/// A response of this size is written at once, however many writes wait. A second command would
/// cost about as much.
const SMALL_RESPONSE_BYTES: usize = 1024;
/// The most expired commands that wait for the next tick. Until then, no further command is taken
/// from a queue.
const MAX_EXPIRED: usize = 1024;
/// The most commands that one call moves to the queues for failing ranges.
const MAX_DEMOTED: usize = 1024;
/// The most downloads that one call admits.
const MAX_ADMITTED: usize = 16;

/// A command that has its part of the window. It returns to the scheduler with its reply, or
/// without one.
#[derive(Debug)]
pub struct Attempt {
    pub pending: PendingCommand,
    charge: Charge,
}

/// The waiting commands of one path, and its window.
#[derive(Debug, Default)]
pub struct Scheduler {
    queues: ByClass<FairQueue>,
    /// Downloads that wait for memory.
    downloads: FairQueue,
    expired: Vec<PendingCommand>,
    window: Window,
    last_number: u64,
    /// When Redis last answered on this path.
    replied_at: Timestamp,
    ticked_at: Option<Timestamp>,
    /// When the worker was last too busy to read replies in time. The silence before that is not
    /// that of Redis.
    busy_at: Timestamp,
    /// An attempt has failed since the last reply.
    is_failing: bool,
    failing_ranges: Ranges,
    /// The latest attempt got a reply, if only an error.
    is_connected: bool,
}

/// A set of ranges of slots.
#[derive(Debug, Default, Clone, Copy)]
struct Ranges(u64);

const _: () = assert!(RANGES <= u64::BITS as usize);

impl Ranges {
    const fn has(self, slot: u16) -> bool {
        self.0 >> range_of_slot(slot) & 1 == 1
    }

    const fn set(&mut self, slot: u16, is_included: bool) {
        let bit = 1 << range_of_slot(slot);
        self.0 = if is_included {
            self.0 | bit
        } else {
            self.0 & !bit
        };
    }
}

/// The times from which the timeouts of waiting commands count. A command times out only while
/// Redis is silent.
#[derive(Clone, Copy)]
struct Silence {
    replied_at: Timestamp,
    busy_at: Timestamp,
    failing_ranges: Ranges,
}

impl Silence {
    /// Returns the time from which this command's timeout counts. If it waits in a queue for
    /// failing ranges and its range still fails, the replies for other ranges don't count.
    fn timeout_start(self, pending: &PendingCommand, is_suspect: bool) -> Timestamp {
        let is_failing = is_suspect && self.failing_ranges.has(pending.slot());
        if is_failing {
            self.busy_at
        } else {
            self.replied_at.max(self.busy_at)
        }
    }
}

impl Scheduler {
    /// Queues a command: with the downloads that wait for memory, with the commands for failing
    /// ranges, or else by its class and caller.
    pub fn push(&mut self, mut pending: PendingCommand) {
        if pending.number == 0 {
            self.last_number += 1;
            pending.number = self.last_number;
        }

        if pending.needs_memory() {
            self.downloads.push(pending.caller().number(), pending);
        } else if self.failing_ranges.has(pending.slot()) {
            // Ranges take turns, so that each is soon found to work again.
            let class = if pending.class() == Class::Write {
                Class::SuspectWrite
            } else {
                Class::Suspect
            };
            let range = range_of_slot(pending.slot()) as u64;
            self.queues.get_mut(class).push(range, pending);
        } else {
            self.queues
                .get_mut(pending.class())
                .push(pending.caller().number(), pending);
        }
    }

    /// Whether no command waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        Class::ALL
            .iter()
            .all(|class| self.queues.get(*class).is_empty())
            && self.downloads.is_empty()
            && self.expired.is_empty()
    }

    /// Takes the next command that the window has room for, and charges the window for it.
    ///
    /// On the way, it sets expired commands aside for `expire`, and moves those whose range has
    /// begun to fail to the queues for failing ranges.
    pub fn pop(&mut self, context: &Context, now: Timestamp) -> Option<Attempt> {
        // The worker has inflated all that it may for now.
        if context.inflatable_bytes == 0 {
            return None;
        }

        self.admit_downloads(context);
        self.window.expire_measurement(now);

        let mut demoted = 0;
        for class in Class::ALL {
            while self.expired.len() < MAX_EXPIRED
                && demoted < MAX_DEMOTED
                && self.window.admits(class)
                && let Some(mut pending) = self.queues.get_mut(class).pop()
            {
                let is_failing = self.failing_ranges.has(pending.slot());
                let replied_at = self
                    .silence(self.replied_at)
                    .timeout_start(&pending, class.is_suspect());
                if pending.has_expired(replied_at, context, now) {
                    self.expired.push(pending);
                    continue;
                }
                pending.extend_deadline(replied_at, context);

                if is_failing && !class.is_suspect() {
                    self.push(pending);
                    demoted += 1;
                    continue;
                }

                // With only the rest of its time, the attempt would soon be overdue. That would
                // close a working connection, and end the attempts of other commands too.
                if is_failing && self.is_connected {
                    pending.allow_whole_attempt(context, now);
                }

                let room = self.room_for(&pending, class);
                // Fitting changes the command: a longer response is sent in parts from now on.
                let (bytes, offered) = pending.fit(room, context);
                let charge = self.window.charge(class, bytes, offered, now);
                return Some(Attempt { pending, charge });
            }
        }

        None
    }

    /// The most bytes of a response that a command from the queue of `class` may carry.
    fn room_for(&self, pending: &PendingCommand, class: Class) -> usize {
        match pending.class() {
            Class::Write | Class::SuspectWrite | Class::Suspect => {
                // Under a backlog, every outcome goes before any large response.
                let commands = 1 + self.queues.get(class).len();
                (self.window.free_bytes() / commands).max(SMALL_RESPONSE_BYTES)
            }
            Class::Claim => self.window.offer_bytes(),
            Class::Download | Class::Upload => self.window.part_bytes(),
        }
    }

    const fn silence(&self, replied_at: Timestamp) -> Silence {
        Silence {
            replied_at,
            busy_at: self.busy_at,
            failing_ranges: self.failing_ranges,
        }
    }

    /// Tries to reserve memory for waiting downloads. Those that get it move on to be sent, and the
    /// others queue again.
    fn admit_downloads(&mut self, context: &Context) {
        for _ in 0..MAX_ADMITTED {
            let Some(mut pending) = self.downloads.pop() else {
                return;
            };
            pending.reserve_memory(context);
            self.push(pending);
        }
    }

    /// Handles an attempt's reply. Returns `None` if the command goes on.
    ///
    /// # Errors
    /// Returns the attempt if the reply is not its own.
    #[allow(
        clippy::result_large_err,
        reason = "the attempt only moves back to where it came from"
    )]
    pub fn on_reply(
        &mut self,
        attempt: Attempt,
        reply: &Value<'_>,
        context: &mut Context,
        now: Timestamp,
    ) -> Result<Option<Settled>, Attempt> {
        let Attempt { pending, charge } = attempt;
        let slot = pending.slot();
        let settled = match pending.settle(reply, context, now) {
            Settled::Misdelivered(pending) => return Err(Attempt { pending, charge }),
            // A note that is refused must not make the operations of its range suspect.
            noted @ Settled::RingAppended(_) => {
                self.window.refund(&charge);
                return Ok(Some(noted));
            }
            settled @ (Settled::Answered(..) | Settled::Eviction(_) | Settled::Again(_)) => settled,
        };

        // `redis_proxy` makes errors of its own, so most errors don't even prove that Redis is
        // there.
        self.is_failing =
            matches!(reply, Value::Error(error) if Fault::from_error(error) != Fault::NoScript);
        self.failing_ranges.set(slot, self.is_failing);
        self.is_connected = true;
        if !self.is_failing {
            self.replied_at = now;
        }

        let timeout = context.attempt_timeout();
        if let Value::Error(_) = reply {
            self.window.on_error(&charge, timeout, now);
        } else {
            self.window.on_delivered(&charge, timeout, now);
        }

        Ok(self.requeue_or_finish(settled))
    }

    /// Handles an attempt without a reply, which may have run. Returns `None` if the command goes
    /// on.
    pub fn on_lost(
        &mut self,
        attempt: Attempt,
        cause: Cause,
        context: &mut Context,
        now: Timestamp,
    ) -> Option<Settled> {
        if attempt.pending.is_ring_append() {
            return Some(self.on_refused(attempt));
        }

        self.is_failing = true;
        self.is_connected = false;
        self.failing_ranges.set(attempt.pending.slot(), true);
        self.window.on_lost(&attempt.charge);

        self.requeue_or_finish(attempt.pending.fail(cause, context, now))
    }

    /// Handles an attempt that never left this process. Returns `None` if the command goes on.
    pub fn on_unsent(
        &mut self,
        attempt: Attempt,
        context: &mut Context,
        now: Timestamp,
    ) -> Option<Settled> {
        if attempt.pending.is_ring_append() {
            return Some(self.on_refused(attempt));
        }

        self.is_failing = true;
        self.is_connected = false;
        self.window.refund(&attempt.charge);

        self.requeue_or_finish(attempt.pending.fail_unsent(Cause::NoAnswer, context, now))
    }

    /// Ends a command whose attempt the host refused to send.
    pub fn on_refused(&mut self, attempt: Attempt) -> Settled {
        self.window.refund(&attempt.charge);
        attempt.pending.give_up()
    }

    fn requeue_or_finish(&mut self, settled: Settled) -> Option<Settled> {
        let Settled::Again(pending) = settled else {
            return Some(settled);
        };
        self.push(pending);
        None
    }

    /// Ends the waiting commands that have timed out.
    pub fn expire(&mut self, context: &Context, now: Timestamp, settled: &mut Vec<Settled>) {
        settled.extend(self.expired.drain(..).map(PendingCommand::give_up));

        if let Some(previous_tick) = self.ticked_at
            && now.since(previous_tick) > context.attempt_timeout()
        {
            self.busy_at = now;
        }
        self.ticked_at = Some(now);

        // After a long iteration of the event loop, a tick may precede replies that have already
        // arrived.
        let awaits_reply = !self.is_failing && self.window.bytes_in_flight() > 0;
        let silence = self.silence(if awaits_reply { now } else { self.replied_at });
        let has_expired = |pending: &PendingCommand, is_suspect| {
            pending.has_expired(silence.timeout_start(pending, is_suspect), context, now)
        };

        for class in Class::ALL {
            let queue = self.queues.get_mut(class);
            let expired = queue.take_expired(|pending| has_expired(pending, class.is_suspect()));
            settled.extend(expired.into_iter().map(PendingCommand::give_up));
        }

        let expired = self
            .downloads
            .take_expired(|pending| has_expired(pending, false));
        settled.extend(expired.into_iter().map(PendingCommand::give_up));
    }
}
