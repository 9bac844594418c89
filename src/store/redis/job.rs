//! Tracks one Redis operation and interprets its replies.
//!
//! | a reply | its operation |
//! |---|---|
//! | what its script says | is answered |
//! | `-NOSCRIPT` | was not executed: once more, with the script's text |
//! | `late` | was not executed: once more, by the clock that the reply shows |
//! | another `-` reply that is transient | may have been executed: once more while time remains, else unavailable |
//! | one with another nonce | is not this operation's reply: nothing on this stream can be trusted any more |
//! | none in time, or the stream ended | may have been executed: once more while time remains, else unavailable |

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use super::clock::RedisClock;
use super::eviction::{self, Eviction};
use super::fault::{Cause, Fault};
use super::operation::{Operation, read_claim, read_write};
use super::resp::{Value, encode_command};
use super::script::{Call, Scripts};
use super::slot::range_of;
use crate::clock::Timestamp;
use crate::store::{ClaimReply, StoreError, Write, WriteReply};

/// A `late` reply contains the time, so a second one means that the clock is unstable.
const MOST_LATE: u8 = 3;

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Answer {
    /// A claim's result. After an error it may still have been applied.
    Claim(Result<ClaimReply, StoreError>),
    /// A write's result. After an error it may still have been applied.
    Write(Result<WriteReply, StoreError>),
    /// The store is unavailable, and the operation was not executed.
    NotSent,
}

/// A request to Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Errand {
    /// A store operation, whose reply carries the ticket.
    Operation { ticket: u64, operation: Operation },
    /// An eviction policy check.
    Eviction,
}

/// An errand in progress.
#[derive(Debug)]
pub struct Job {
    errand: Errand,
    call: Call,
    range: usize,
    /// The deadline of the whole operation.
    deadline: Timestamp,
    /// The deadline of the current attempt, after which Redis ignores it.
    until: Timestamp,
    /// The time after which no earlier attempt can take effect.
    quiet_at: Timestamp,
    nonce: u64,
    failures: u8,
    lates: u8,
}

/// The result of a reply.
#[derive(Debug)]
pub enum Settled {
    /// The operation has finished. The owner's next one must wait until the timestamp, because an earlier attempt may still reach
    /// Redis.
    Answered(u64, Answer, Timestamp),
    /// The eviction policy, if Redis reported it.
    Eviction(Option<Eviction>),
    /// The job must be resent.
    Again(Job),
    /// The reply is not this job's.
    Strayed(Job),
}

/// Jobs that wait to be sent.
///
/// Writes that a lease or a result depends on go first. After an outage there may be thousands of releases and claims, and a lease that is
/// renewed behind them is taken over.
#[derive(Debug, Default)]
pub struct Queue {
    first: VecDeque<Job>,
    others: VecDeque<Job>,
}

impl Queue {
    fn of(&mut self, job: &Job) -> &mut VecDeque<Job> {
        let is_first = match &job.errand {
            Errand::Operation { operation: Operation::Write(_, write), .. } => *write != Write::Release,
            Errand::Operation { operation: Operation::Claim(_) | Operation::Probe(..), .. }
            | Errand::Eviction => false,
        };
        if is_first { &mut self.first } else { &mut self.others }
    }

    /// Queues a job. Retries go to the front.
    pub fn push(&mut self, job: Job) {
        let queue = self.of(&job);
        if job.nonce == 0 { queue.push_back(job) } else { queue.push_front(job) }
    }

    pub fn pop(&mut self) -> Option<Job> {
        self.first.pop_front().or_else(|| self.others.pop_front())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first.is_empty() && self.others.is_empty()
    }

    /// Fails the jobs that have timed out.
    pub fn expire(&mut self, now: Timestamp) -> Vec<Settled> {
        let mut over = Vec::new();
        for queue in [&mut self.first, &mut self.others] {
            let (late, waiting): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(queue).into_iter().partition(|job| job.is_over(now));
            *queue = waiting;
            over.extend(late.into_iter().map(Job::give_up));
        }
        over
    }
}

/// State shared by a worker's jobs.
#[derive(Debug)]
pub struct Context {
    key_prefix: String,
    scripts: Scripts,
    /// The timeout per operation, including its retry.
    timeout: Duration,
    clock: RedisClock,
    last_nonce: u64,
    /// The causes of failures that have not been reported yet.
    causes: Vec<Cause>,
}

impl Context {
    #[must_use]
    pub fn new(key_prefix: String, scripts: Scripts, timeout: Duration) -> Self {
        Self { key_prefix, scripts, timeout, clock: RedisClock::default(), last_nonce: 0, causes: Vec::new() }
    }

    /// Sets the starting nonce. Random starts keep workers from accepting each other's replies.
    pub const fn count_from(&mut self, nonce: u64) {
        self.last_nonce = nonce;
    }

    /// Returns the causes of failures since the last call.
    pub fn take_causes(&mut self) -> Vec<Cause> {
        std::mem::take(&mut self.causes)
    }

    /// Notes why an operation failed.
    pub fn note(&mut self, cause: Cause) {
        if !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
    }
}

impl Job {
    #[must_use]
    pub fn new(errand: Errand, now: Timestamp, context: &Context) -> Self {
        let range = match &errand {
            Errand::Operation { operation, .. } => range_of(operation.key(&context.key_prefix).as_bytes()),
            Errand::Eviction => 0,
        };
        let deadline = now.after(context.timeout);
        let (until, quiet_at) = (deadline, Timestamp::default());
        Self { errand, call: Call::Name, range, deadline, until, quiet_at, nonce: 0, failures: 0, lates: 0 }
    }

    /// The range of slots that its key is in.
    #[must_use]
    pub const fn range(&self) -> usize {
        self.range
    }

    /// Whether the job has timed out.
    #[must_use]
    pub fn is_over(&self, now: Timestamp) -> bool {
        now >= self.deadline
    }

    /// Returns the timeout for an attempt starting now.
    #[must_use]
    pub fn time_for_try(&self, context: &Context, now: Timestamp) -> Duration {
        (context.timeout / 2).min(self.deadline.since(now)).max(Duration::from_millis(1))
    }

    /// Whether the current attempt has timed out.
    #[must_use]
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        now >= self.until
    }

    /// Appends the command for a new attempt.
    pub fn encode(&mut self, out: &mut Vec<u8>, context: &mut Context, now: Timestamp) {
        encode_command(out, &self.argv(context, now));
    }

    /// Starts an attempt and returns its command.
    pub fn argv(&mut self, context: &mut Context, now: Timestamp) -> Vec<Cow<'_, [u8]>> {
        context.last_nonce = context.last_nonce.wrapping_add(1);
        self.nonce = context.last_nonce;
        self.until = now.after(context.timeout / 2).min(self.deadline);
        let not_after = context.clock.after(self.range, now, self.until.since(now));
        match &self.errand {
            Errand::Operation { operation, .. } => {
                operation.argv(&context.key_prefix, &context.scripts, self.call, self.nonce, not_after)
            }
            Errand::Eviction => eviction::argv(&context.key_prefix, self.nonce),
        }
    }

    /// Interprets a reply.
    #[must_use]
    pub fn settle(mut self, reply: &Value<'_>, context: &mut Context, now: Timestamp) -> Settled {
        let words = match reply {
            Value::Array(values) => match values.as_slice() {
                [nonce, time, words @ ..] if nonce.number() == Some(self.nonce) => {
                    if let Some(time) = time.number() {
                        context.clock.learn(self.range, time, now);
                    }
                    words
                }
                _ => return Settled::Strayed(self),
            },
            Value::Error(error) => return self.refused(Fault::of_error(error), context, now),
            Value::Simple(_) | Value::Integer(_) | Value::Bulk(_) | Value::Null => {
                return Settled::Strayed(self);
            }
        };
        if let [Value::Bulk(b"late")] = words {
            self.lates = self.lates.saturating_add(1);
            if self.lates <= MOST_LATE && !self.is_over(now) {
                return Settled::Again(self);
            }
            context.note(Cause::TimedOut);
            return self.give_up();
        }
        let (ticket, operation) = match &self.errand {
            Errand::Operation { ticket, operation } => (*ticket, operation),
            Errand::Eviction => return Settled::Eviction(eviction::read(words)),
        };
        let answer = match operation {
            Operation::Claim(_) => read_claim(words).map(|answer| Answer::Claim(Ok(answer))),
            Operation::Write(..) | Operation::Probe(..) => {
                read_write(words).map(|reply| Answer::Write(Ok(reply)))
            }
        };
        match answer {
            Ok(answer) => Settled::Answered(ticket, answer, self.quiet_at),
            Err(fault) => self.refused(fault, context, now),
        }
    }

    fn refused(mut self, fault: Fault, context: &mut Context, now: Timestamp) -> Settled {
        match fault {
            Fault::NoScript if self.call == Call::Name => {
                self.call = Call::Text;
                Settled::Again(self)
            }
            Fault::NoScript => self.fail(Cause::UnexpectedReply, context, now),
            Fault::Unavailable(cause) => self.fail(cause, context, now),
            Fault::Unreadable => {
                self.failures = self.failures.saturating_add(1);
                self.answer_error(StoreError::Unreadable)
            }
        }
    }

    /// Handles a failed attempt that may have run.
    #[must_use]
    pub fn fail(mut self, cause: Cause, context: &mut Context, now: Timestamp) -> Settled {
        context.note(cause);
        self.failures = self.failures.saturating_add(1);
        self.quiet_at = self.quiet_at.max(self.until);
        if self.failures == 1 && cause.is_transient() && !self.is_over(now) {
            return Settled::Again(self);
        }
        self.give_up()
    }

    /// Fails the job without a retry.
    #[must_use]
    pub fn give_up(self) -> Settled {
        if self.failures > 0 {
            return self.answer_error(StoreError::Unavailable);
        }
        match self.errand {
            Errand::Operation { ticket, .. } => Settled::Answered(ticket, Answer::NotSent, self.quiet_at),
            Errand::Eviction => Settled::Eviction(None),
        }
    }

    fn answer_error(self, error: StoreError) -> Settled {
        match self.errand {
            Errand::Operation { ticket, operation: Operation::Claim(_) } => {
                Settled::Answered(ticket, Answer::Claim(Err(error)), self.quiet_at)
            }
            Errand::Operation { ticket, operation: Operation::Write(..) | Operation::Probe(..) } => {
                Settled::Answered(ticket, Answer::Write(Err(error)), self.quiet_at)
            }
            Errand::Eviction => Settled::Eviction(None),
        }
    }
}
