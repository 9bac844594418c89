//! Tracks one Redis operation and interprets its replies.
//!
//! A pending command is an operation in progress. It has one step, or several for a large response.
//! Each sending of a step is an attempt, and has a nonce: a number that its reply repeats. A
//! script's text is its Lua source.
//!
//! What a reply says of its operation:
//!
//! - what its script says: is answered, or takes its next step
//! - `-NOSCRIPT`: was not executed: once more, with the script's text, unless another command is
//!   about to bring it
//! - `late`: was not executed: once more, by the clock that the reply shows
//! - another `-` reply that is transient: may have been executed: once more while time remains,
//!   else unavailable
//! - one with another nonce: is not this operation's reply: nothing on this stream can be trusted
//!   any more
//! - none in time, or the stream ended: may have been executed: once more while time remains, else
//!   unavailable
//!
//! Each step has the store's timeout. A command that waits for its turn while Redis answers others
//! has not timed out, until its queue deadline.

use std::borrow::Cow;
use std::time::Duration;

use super::context::Context;
use super::eviction::{self, ServerInfo};
use super::fault::{Cause, Fault};
use super::marks::{read_look_up, read_mark};
use super::operation::{Operation, decimal, millis, read_claim, read_write, text};
use super::resp::{Value, encode_command};
use super::ring::{self, RingAppend};
use super::script::{Call, Script, Scripts};
use super::service::NOT_WRITTEN;
use super::slot::{range_of_slot, slot_of};
use super::transfer::{Arrival, Download, MAX_OUTCOME_BYTES, MAX_RESPONSE_BYTES, Step, Upload};
use super::window::Class;
use crate::clock::Timestamp;
use crate::record::compression::inflated_length;
use crate::record::mark::{MarkReply, MarkedRecord};
use crate::request::caller::Caller;
use crate::request::fingerprint::Fingerprint;
use crate::store::{ClaimReply, StoreError, Write, WriteReply};

/// A `late` reply contains the time, so a second one means that the clock is unstable.
const MAX_LATE_REPLIES: u8 = 3;
/// A download takes at most this many times as long as a command may wait for its turn: by default
/// twice what the largest response needs at 10 Mbit/s.
const MAX_DOWNLOAD_QUEUE_TIMES: u32 = 15;
/// The usual size of a command without a response.
const COMMAND_BYTES: usize = 400;
/// Stands for an argument that a claim doesn't have. Webdis drops an empty one at the end.
pub const ABSENT: &str = "-";

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Answer {
    /// A claim's result. After an error it may still have been applied.
    Claim(Result<ClaimReply, StoreError>),
    /// A database has granted the claim, and has taken its mark in the same commit.
    ClaimedWithMark {
        attempt: u32,
    },
    /// A write's result, or the error of any operation but a claim. After an error it may still
    /// have been applied.
    Write(Result<WriteReply, StoreError>),
    Mark(MarkReply),
    LookUp(MarkedRecord),
    /// The store is unavailable, and the operation was not executed.
    NotSent,
    /// The upload of a response has ended early, and not for its size: the store has refused it, or
    /// its turn has not come. It may have been applied in part.
    UploadInterrupted,
}

impl Answer {
    /// Returns the result of a claim. An answer of another kind is a store failure.
    ///
    /// # Errors
    /// The claim has failed.
    pub fn into_claim(self) -> Result<ClaimReply, StoreError> {
        if let Self::Claim(result) = self {
            result
        } else {
            Err(StoreError::Unavailable)
        }
    }

    /// Returns the result of a fenced write. An answer of another kind is a store failure.
    ///
    /// # Errors
    /// The write has failed.
    pub const fn to_write(&self) -> Result<WriteReply, StoreError> {
        if let Self::Write(result) = self {
            *result
        } else {
            Err(StoreError::Unavailable)
        }
    }
}

/// A request to Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A store operation. The ticket is the sender's number for it, and comes back with its answer.
    Operation { ticket: u64, operation: Operation },
    /// A check of the server that has this range of slots.
    Eviction(usize),
    /// Hints for the ring of open records. They get one attempt, whose failure says nothing about
    /// Redis.
    Note(RingAppend),
}

/// A command in progress, through all its steps and attempts.
#[derive(Debug)]
pub struct PendingCommand {
    command: Command,
    step: Step,
    /// Orders the commands of a caller; 0 until it is queued.
    pub(super) number: u64,
    /// The most bytes of a response that the current attempt carries.
    room_bytes: usize,
    /// Redis may have been unreachable lately, so an expired lease doesn't show that its owner has
    /// crashed.
    suspects_outage: bool,
    /// Whether the next attempt names the script by its digest, or sends its source.
    call: Call,
    /// The command has relied on another one to send the script's text. That one may have gone to
    /// another shard, so this happens only once.
    has_relied_on_other_command: bool,
    slot: u16,
    asked_at: Timestamp,
    /// What a claim has seen of a response that is on its way to the record.
    arrival: Option<Arrival>,
    /// No step begins after this time.
    queue_deadline: Timestamp,
    /// The deadline of the current step.
    deadline: Timestamp,
    /// The deadline of the current attempt, after which Redis ignores it.
    attempt_deadline: Timestamp,
    /// The time after which no earlier attempt can take effect.
    quiet_at: Timestamp,
    may_have_run: bool,
    /// Why the latest attempt of the current step has failed.
    cause: Option<Cause>,
    nonce: u64,
    failures: u8,
    late_replies: u8,
}

/// The result of a reply.
#[derive(Debug)]
pub enum Settled {
    /// The operation has finished. The owner's next one must wait until the timestamp, because an
    /// earlier attempt may still reach Redis.
    Answered(u64, Answer, Timestamp),
    /// What a server says about itself, if it has answered.
    Eviction(Option<ServerInfo>),
    /// Whether the ring has taken a note.
    RingAppended(bool),
    /// The command must be sent again, or its next step.
    Again(PendingCommand),
    /// The reply has another nonce or shape, so it is not this command's, and later replies on its
    /// stream can't be trusted.
    Misdelivered(PendingCommand),
}

impl PendingCommand {
    #[must_use]
    pub fn new(command: Command, now: Timestamp, context: &Context) -> Self {
        let key = match &command {
            Command::Operation { operation, .. } => operation.key(&context.key_prefix),
            Command::Eviction(range) => eviction::key(&context.key_prefix, *range),
            Command::Note(_) => ring::key(&context.key_prefix),
        };
        let deadline = now.after(context.timeout);

        Self {
            command,
            step: Step::Whole,
            number: 0,
            room_bytes: MAX_RESPONSE_BYTES,
            suspects_outage: false,
            call: Call::Name,
            has_relied_on_other_command: false,
            slot: slot_of(key.as_bytes()),
            asked_at: now,
            arrival: None,
            queue_deadline: now.after(context.queue_time),
            deadline,
            attempt_deadline: deadline,
            quiet_at: Timestamp::default(),
            may_have_run: false,
            cause: None,
            nonce: 0,
            failures: 0,
            late_replies: 0,
        }
    }

    /// Notes that Redis may have been unreachable lately. A claim that finds an expired lease on a
    /// single server then doesn't conclude that its owner has crashed.
    pub const fn suspect_outage(&mut self) {
        self.suspects_outage = true;
    }

    /// Lets the command wait for its turns at least until this time.
    pub fn wait_until(&mut self, time: Timestamp) {
        self.queue_deadline = self.queue_deadline.max(time);
    }

    /// The slot that the command's key is in.
    #[must_use]
    pub const fn slot(&self) -> u16 {
        self.slot
    }

    #[must_use]
    pub const fn is_ring_append(&self) -> bool {
        matches!(self.command, Command::Note(_))
    }

    pub(super) fn caller(&self) -> Caller {
        self.operation()
            .map_or(Caller::UNKNOWN, |operation| operation.store_key().caller())
    }

    /// Returns the class that the command's next step has in the congestion window.
    pub(super) fn class(&self) -> Class {
        // A claim that waits for its mark uses up its lease, so it goes before new claims.
        let is_urgent = match self.operation() {
            Some(Operation::Write(_, write)) => *write != Write::Release,
            Some(Operation::Mark(..) | Operation::LookUp(..)) => true,
            Some(Operation::Claim(_) | Operation::Probe(..)) | None => false,
        };

        match self.step {
            Step::Upload(_) => Class::Upload,
            Step::Download(_) => Class::Download,
            Step::Whole | Step::Outcome if is_urgent => Class::Write,
            Step::Whole | Step::Outcome => Class::Claim,
        }
    }

    const fn operation(&self) -> Option<&Operation> {
        if let Command::Operation { operation, .. } = &self.command {
            Some(operation)
        } else {
            None
        }
    }

    /// Returns the response to be stored, if the command is a completion.
    fn as_upload(&self) -> Option<Upload<'_>> {
        let Operation::Write(
            claim,
            Write::Complete {
                response,
                record_ttl,
            },
        ) = self.operation()?
        else {
            return None;
        };

        Some(Upload {
            claim,
            response,
            record_ttl: *record_ttl,
        })
    }

    /// Whether the command is a download that has no memory yet.
    pub(super) fn needs_memory(&self) -> bool {
        matches!(&self.step, Step::Download(download) if download.reservation.is_none())
    }

    /// Tries to reserve the memory for a download's whole response. `needs_memory` tells whether
    /// that has failed.
    pub(super) fn reserve_memory(&mut self, context: &Context) {
        let caller = self.caller();
        if let Step::Download(download) = &mut self.step {
            download.reservation = context
                .downloads
                .reserve(caller, download.length as u64)
                .ok();
        }
    }

    /// Limits the next attempt to `room_bytes` of a response, and splits a completion that is
    /// longer. Returns the attempt's estimated size in bytes, and how many bytes its reply may add.
    pub(super) fn fit(&mut self, room_bytes: usize, context: &Context) -> (usize, usize) {
        if let Command::Note(note) = &self.command {
            return (COMMAND_BYTES + note.bytes(), 0);
        }

        self.room_bytes = room_bytes;
        self.split_if_longer_than(room_bytes);

        let carried_bytes = self.carried_bytes();
        let script_bytes = self
            .script(&context.scripts)
            .map_or(0, |script| script.called(self.call).1.len());
        let label_bytes = self.operation().map_or(0, Operation::label_bytes);
        let bytes = COMMAND_BYTES + script_bytes + carried_bytes + label_bytes;

        // Only the reply to a claim may bring a response whose size is unknown.
        let is_claim = matches!(self.step, Step::Whole)
            && matches!(self.operation(), Some(Operation::Claim(_)));
        let offered_bytes = if is_claim { room_bytes } else { 0 };

        (bytes, offered_bytes)
    }

    /// Returns how many bytes of a response the next attempt uploads or downloads.
    fn carried_bytes(&self) -> usize {
        match &self.step {
            Step::Whole => self.as_upload().map_or(0, |upload| upload.response.len()),
            Step::Upload(offset) => self
                .as_upload()
                .map_or(0, |upload| upload.part(*offset, self.room_bytes).len()),
            Step::Download(download) => download.missing_bytes().min(self.room_bytes),
            Step::Outcome => 0,
        }
    }

    /// Switches a completion whose response is longer than `bytes` to separate steps: first its
    /// outcome, then its response in parts. Returns whether it did.
    fn split_if_longer_than(&mut self, bytes: usize) -> bool {
        let is_split = matches!(self.step, Step::Whole)
            && self
                .as_upload()
                .is_some_and(|upload| upload.response.len() > bytes);
        if is_split {
            self.step = Step::Outcome;
            self.call = Call::Name;
        }
        is_split
    }

    fn script<'a>(&self, scripts: &'a Scripts) -> Option<&'a Script> {
        match self.step {
            Step::Whole => self.operation().map(|operation| operation.script(scripts)),
            Step::Outcome | Step::Upload(_) => Some(&scripts.upload),
            Step::Download(_) => Some(&scripts.download),
        }
    }

    /// Whether a waiting command has timed out, if Redis last answered at `replied_at`.
    pub(super) fn has_expired(
        &self,
        replied_at: Timestamp,
        context: &Context,
        now: Timestamp,
    ) -> bool {
        now >= self.deadline_after(replied_at, context)
            || (self.failures == 0 && now >= self.queue_deadline)
    }

    /// Extends the deadline of a command that leaves its queue, so that waiting while Redis
    /// answered others doesn't count against its timeout.
    pub(super) fn extend_deadline(&mut self, replied_at: Timestamp, context: &Context) {
        self.deadline = self.deadline_after(replied_at, context);
    }

    /// Moves the deadline so that an attempt that starts now has its whole time.
    pub(super) fn allow_whole_attempt(&mut self, context: &Context, now: Timestamp) {
        self.deadline = self.deadline.max(now.after(context.attempt_timeout()));
    }

    /// Returns the command's deadline, given that Redis last answered at `replied_at`. Until an
    /// attempt fails, the timeout counts from that answer, because a command that only waits for
    /// its turn has not timed out.
    fn deadline_after(&self, replied_at: Timestamp, context: &Context) -> Timestamp {
        if self.failures == 0 {
            self.deadline.max(replied_at.after(context.timeout))
        } else {
            self.deadline
        }
    }

    /// Returns the timeout for an attempt starting now.
    #[must_use]
    pub fn time_for_try(&self, context: &Context, now: Timestamp) -> Duration {
        context
            .attempt_timeout()
            .min(self.deadline.since(now))
            .max(Duration::from_millis(1))
    }

    /// Whether the current attempt has timed out.
    #[must_use]
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        now >= self.attempt_deadline
    }

    /// Appends the command for a new attempt.
    pub fn encode(&mut self, out: &mut Vec<u8>, context: &mut Context, now: Timestamp) {
        encode_command(out, &self.argv(context, now));
    }

    /// Starts an attempt, with a new nonce and deadline, and returns the words of its command.
    pub fn argv(&mut self, context: &mut Context, now: Timestamp) -> Vec<Cow<'_, [u8]>> {
        self.nonce = context.next_nonce();
        self.attempt_deadline = now.after(context.attempt_timeout()).min(self.deadline);
        let time_left = self.attempt_deadline.since(now);
        let not_after = context
            .clock
            .after(range_of_slot(self.slot), now, time_left);

        // Making the outcome's tombstone inflates the response, which counts against a limit.
        if matches!(self.step, Step::Outcome)
            && let Some(upload) = self.as_upload()
        {
            context.inflatable_bytes = context
                .inflatable_bytes
                .saturating_sub(inflated_length(upload.response));
        }

        let Context {
            key_prefix,
            scripts,
            grace,
            ..
        } = &*context;
        let operation = match &self.command {
            Command::Operation { operation, .. } => operation,
            Command::Eviction(range) => return eviction::argv(key_prefix, *range, self.nonce),
            Command::Note(note) => return note.argv(key_prefix, self.nonce),
        };
        let script = self.script(scripts).unwrap_or(operation.script(scripts));

        let mut argv = operation.begin_argv(key_prefix, script, self.call, self.nonce, not_after);
        match (&self.step, self.as_upload()) {
            (Step::Outcome, Some(upload)) => {
                let wait = self.queue_deadline.since(now).saturating_add(*grace);
                upload.push_outcome(&mut argv, wait);
            }
            (Step::Upload(offset), Some(upload)) => {
                upload.push_part(&mut argv, *offset, self.room_bytes)
            }
            (Step::Download(download), _) => download.push_arguments(&mut argv, self.room_bytes),
            (Step::Whole | Step::Outcome | Step::Upload(_), _) => {
                self.push_whole(&mut argv, operation, context)
            }
        }
        argv
    }

    /// Appends the arguments of an operation that is sent in one piece. Its identity is its owner
    /// and fingerprint as raw bytes.
    fn push_whole<'a>(
        &self,
        argv: &mut Vec<Cow<'a, [u8]>>,
        operation: &'a Operation,
        context: &Context,
    ) {
        operation.push_arguments(argv);

        let has_mark = matches!(operation, Operation::Claim(claim) if claim.mark.is_some());
        let identity = if context.sends_identity || (has_mark && context.may_be_database) {
            operation.identity().map(Cow::Owned)
        } else {
            None
        };
        let Operation::Claim(claim) = operation else {
            argv.extend(identity);
            return;
        };

        let outage = text(if self.suspects_outage { "1" } else { "0" });
        argv.extend([
            decimal(self.room_bytes as u64),
            millis(context.grace),
            outage,
        ]);

        let labels = match claim.provenance.labels.as_str() {
            "" => ABSENT,
            labels => labels,
        };
        argv.extend([identity.unwrap_or(text(ABSENT)), labels.as_bytes().into()]);
    }

    /// Interprets the reply to the current attempt, and returns whether the command has ended, goes
    /// on, or got the reply of another one. Also learns Redis's clock from it.
    #[must_use]
    pub fn settle(mut self, reply: &Value<'_>, context: &mut Context, now: Timestamp) -> Settled {
        let values = match reply {
            Value::Array(values) => values.as_slice(),
            Value::Error(_) if self.is_ring_append() => return Settled::RingAppended(false),
            Value::Error(error) if *error == NOT_WRITTEN.as_bytes() => {
                return self.fail_unsent(Cause::NoReplicas, context, now);
            }
            Value::Error(error) => return self.on_fault(Fault::from_error(error), context, now),
            Value::Simple(_) | Value::Integer(_) | Value::Bulk(_) | Value::Null => {
                return Settled::Misdelivered(self);
            }
        };

        let [nonce, time, words @ ..] = values else {
            return Settled::Misdelivered(self);
        };
        if nonce.number() != Some(self.nonce) {
            return Settled::Misdelivered(self);
        }
        if self.is_ring_append() {
            return Settled::RingAppended(matches!(words, [Value::Bulk(b"noted")]));
        }

        if let Some(time) = time.number() {
            context.clock.learn(range_of_slot(self.slot), time, now);
        }
        context.replied_at = Some(now);

        // The script did nothing, because the attempt's deadline had passed on Redis's clock.
        if let [Value::Bulk(b"late")] = words {
            self.late_replies = self.late_replies.saturating_add(1);
            if self.late_replies <= MAX_LATE_REPLIES && !self.has_expired(now, context, now) {
                return Settled::Again(self);
            }
            context.note(Cause::TimedOut);
            return self.give_up();
        }

        let Command::Operation { ticket, .. } = self.command else {
            return Settled::Eviction(eviction::read(words));
        };
        match self.read_reply(words) {
            Ok(Some(answer)) => Settled::Answered(ticket, answer, self.quiet_at),
            Ok(None) => self.begin_step(context, now),
            Err(fault) => self.on_fault(fault, context, now),
        }
    }

    /// Reads what a script has answered. Returns the operation's result, or `None` after moving the
    /// command to its next step.
    fn read_reply(&mut self, words: &[Value<'_>]) -> Result<Option<Answer>, Fault> {
        if let Step::Download(download) = &mut self.step {
            let reply = download.on_reply(words)?;
            return Ok(reply.map(|reply| Answer::Claim(Ok(reply))));
        }

        match (self.operation(), words) {
            (Some(Operation::Claim(_)), [claimed @ .., Value::Bulk(b"marked")])
                if let Ok(ClaimReply::Claimed { attempt }) = read_claim(claimed) =>
            {
                return Ok(Some(Answer::ClaimedWithMark { attempt }));
            }
            (Some(Operation::Claim(claim)), _) => {
                let reply = self.read_claim_reply(claim.terms.fingerprint, words)?;
                return Ok(reply.map(|reply| Answer::Claim(Ok(reply))));
            }
            (Some(Operation::Mark(..)), _) => return Ok(Some(Answer::Mark(read_mark(words)?))),
            (Some(Operation::LookUp(..)), _) => {
                return Ok(Some(Answer::LookUp(read_look_up(words)?)));
            }
            (Some(Operation::Write(..) | Operation::Probe(..)) | None, _) => {}
        }

        if let Some(step) = self.as_upload().and_then(|upload| upload.next_step(words)) {
            self.step = step;
            return Ok(None);
        }

        Ok(Some(Answer::Write(Ok(read_write(words)?))))
    }

    /// Reads the reply to a claim with this fingerprint. Returns its result, or `None` if the
    /// command goes on: with a download, or with another claim while the response is being
    /// uploaded.
    fn read_claim_reply(
        &mut self,
        fingerprint: Fingerprint,
        words: &[Value<'_>],
    ) -> Result<Option<ClaimReply>, Fault> {
        if let Some(download) = Download::begin(words)? {
            self.step = Step::Download(Box::new(download));
            return Ok(None);
        }

        let reply = read_claim(words)?;
        let arrival = Arrival::follow(self.arrival.take(), &reply, words);
        if arrival.is_none() || reply.fingerprint() != Some(fingerprint) {
            return Ok(Some(reply));
        }

        self.arrival = arrival;
        self.step = Step::Whole;
        Ok(None)
    }

    /// Resets the attempts and the timeout for the command's next step, and has the command sent
    /// again.
    fn begin_step(mut self, context: &Context, now: Timestamp) -> Settled {
        self.call = Call::Name;
        self.failures = 0;
        self.late_replies = 0;
        self.may_have_run = true;
        self.cause = None;
        self.deadline = now.after(context.timeout);

        // Each part of a download gets more time to queue. The outbox continues an upload that was
        // given up, but nothing continues a download.
        if let Step::Download(_) = self.step {
            let max_download_time = context.queue_time.saturating_mul(MAX_DOWNLOAD_QUEUE_TIMES);
            let download_deadline = self.asked_at.after(max_download_time);
            self.queue_deadline = now.after(context.queue_time).min(download_deadline);
        }

        Settled::Again(self)
    }

    /// Handles an error reply or an unusable one: sends the command again if the script was
    /// missing, and otherwise fails the attempt or the command.
    fn on_fault(mut self, fault: Fault, context: &mut Context, now: Timestamp) -> Settled {
        match fault {
            Fault::NoScript if self.call == Call::Name => {
                let sha1 = self.script(&context.scripts).map(|script| script.sha1);
                let must_send_text = self.has_relied_on_other_command
                    || sha1.is_none_or(|sha1| context.take_on_sending_script(sha1, self.nonce));
                if must_send_text {
                    self.call = Call::Text;
                } else {
                    self.has_relied_on_other_command = true;
                }
                Settled::Again(self)
            }
            Fault::NoScript => self.fail(Cause::UnexpectedReply, context, now),
            Fault::Unavailable(
                cause @ (Cause::NoUpstreamHost | Cause::UnknownScript | Cause::WrongPrefix),
            ) => self.fail_unsent(cause, context, now),
            Fault::Unavailable(cause) => self.fail(cause, context, now),
            Fault::Unreadable => self.answer_error(StoreError::Unreadable),
        }
    }

    /// Handles a failed attempt that may have run.
    #[must_use]
    pub fn fail(mut self, cause: Cause, context: &mut Context, now: Timestamp) -> Settled {
        self.may_have_run = true;
        self.quiet_at = self.quiet_at.max(self.attempt_deadline);
        self.fail_unsent(cause, context, now)
    }

    /// Counts a failed attempt, without assuming that it has reached Redis. Retries once if time
    /// remains and the cause is transient or the command can be split, and otherwise gives up.
    pub(super) fn fail_unsent(
        mut self,
        cause: Cause,
        context: &mut Context,
        now: Timestamp,
    ) -> Settled {
        context.note(cause);
        self.cause = Some(cause);
        self.failures = self.failures.saturating_add(1);

        // The response's size may be the cause.
        let is_split = self.split_if_longer_than(MAX_OUTCOME_BYTES);
        if self.failures == 1 && (cause.is_transient() || is_split) && now < self.deadline {
            return Settled::Again(self);
        }

        if cause == Cause::OutOfMemory {
            let refused = &mut context.out_of_memory;
            match self.operation() {
                Some(Operation::Claim(claim)) => refused.claims.push(claim.provenance.rule.clone()),
                Some(Operation::Write(_, Write::Complete { .. }) | Operation::Mark(..)) => {
                    refused.writes += 1;
                }
                Some(Operation::Write(..) | Operation::Probe(..) | Operation::LookUp(..))
                | None => {}
            }
        }
        self.give_up()
    }

    /// Ends the command without a retry. The answer tells whether nothing has run, an upload was
    /// interrupted, or the store is unavailable.
    #[must_use]
    pub fn give_up(self) -> Settled {
        match self.command {
            Command::Operation { ticket, .. } if !self.may_have_run => {
                Settled::Answered(ticket, Answer::NotSent, self.quiet_at)
            }
            Command::Operation { ticket, .. }
                if self.as_upload().is_some() && !self.cause.is_some_and(Cause::may_be_size) =>
            {
                Settled::Answered(ticket, Answer::UploadInterrupted, self.quiet_at)
            }
            Command::Operation { .. } | Command::Eviction(_) => {
                self.answer_error(StoreError::Unavailable)
            }
            Command::Note(_) => Settled::RingAppended(false),
        }
    }

    /// Ends the command with `error`. A claim that has already seen a record answers `Interrupted`
    /// or its last reply instead, because `error` could let the request run unprotected.
    fn answer_error(self, error: StoreError) -> Settled {
        let Command::Operation { ticket, operation } = self.command else {
            return Settled::Eviction(None);
        };

        let answer = match operation {
            _ if matches!(self.step, Step::Download(_)) => {
                Answer::Claim(Err(StoreError::Interrupted))
            }
            Operation::Claim(_) => match self.arrival {
                Some(arrival) => Answer::Claim(Ok(arrival.reply)),
                None => Answer::Claim(Err(error)),
            },
            Operation::Write(..)
            | Operation::Probe(..)
            | Operation::Mark(..)
            | Operation::LookUp(..) => Answer::Write(Err(error)),
        };
        Settled::Answered(ticket, answer, self.quiet_at)
    }
}
