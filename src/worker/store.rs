//! A worker's store backend: embedded or remote.
//!
//! A [`Ticket`] pairs each remote operation with exactly one reply. The transport is the
//! [`Link`](super::link::Link), the proxy's client or a test.
//!
//! Each owner has at most one operation in flight, because a renewal applied after a release would
//! recreate the record.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::ExchangeId;
use super::health::{GRACE, Health, HealthSign};
use super::lost_records::{LostRecords, Sample};
use super::mark_updates::{FailedUpdates, MarkUpdate};
use super::notes::Notes;
use crate::clock::Timestamp;
use crate::config::{Config, OnAbandoned, StoreConfig};
use crate::exchange::{StoreAnswer, StoreOp};
use crate::record::Owner;
use crate::record::mark::MarkWrite;
use crate::request::key::StoreKey;
use crate::store::marking::{Marks, Next, RecordLife};
use crate::store::outbox::EntryId;
use crate::store::redis::{Answer, Operation};
use crate::store::tables::Tables;
use crate::store::{ClaimRef, ClaimReply, FirstRequest, StoreError, Write, WriteReply};

pub enum Backend {
    /// In-process and synchronous.
    Embedded(Tables),
    /// Remote and asynchronous.
    Remote(Box<Remote>),
}

/// Identifies an operation on a remote store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(super) u64);

/// An operation to send.
#[derive(Debug)]
pub struct Request {
    /// Identifies the reply.
    pub ticket: Ticket,
    pub operation: Operation,
    pub asked_at: Timestamp,
    /// The operation may wait for its turn at least until then.
    pub(super) wait_until: Timestamp,
    /// The operation is a claim that must not take an expired lease for a crash: see [`Health`].
    pub(super) suspects_outage: bool,
}

impl Request {
    /// Adapts the request to a store that knows nothing of `suspects_outage`: such a claim is not
    /// allowed to take over.
    pub(super) fn for_any_store(mut self) -> Self {
        if self.suspects_outage
            && let Operation::Claim(claim) = &mut self.operation
        {
            claim.terms.on_abandoned = OnAbandoned::Retain;
        }
        self
    }
}

/// A pending operation's requester and start time.
#[derive(Debug)]
pub struct PendingOperation {
    key: StoreKey,
    owner: Owner,
    /// A full Redis still deletes, so a release doesn't prove that it accepts writes.
    is_release: bool,
    is_fail: bool,
    /// The operation is a claim itself, and none of the steps to its mark.
    is_claim: bool,
    /// Set for a fenced write.
    life: Option<RecordLife>,
    /// For a completion, a time before which its record can't expire.
    kept_until: Option<Timestamp>,
    pub since: Timestamp,
    pub requester: Requester,
}

#[derive(Debug)]
pub enum Requester {
    Exchange {
        id: ExchangeId,
        kind: OperationKind,
    },
    Outbox(EntryId),
    /// A probe: it shows whether the store accepts writes.
    Probe,
    /// A probe that shows whether writes which a worker left under another name belong to this
    /// store. Holds the index of that name in `SpillIndex`.
    Spill(usize),
    /// A probe for a witness: a sample record that stands for a group of records in a quota's
    /// count.
    Witness,
    /// A probe for the record that [`LostRecords`] watches.
    Sample,
    /// A write that lets a mark follow its record.
    MarkUpdate(Box<MarkUpdate>),
    /// A step of a claim, whose next step has the exchange's request now.
    Nobody,
}

/// The kind of an exchange's operation.
#[derive(Debug, Clone, Copy)]
pub enum OperationKind {
    Claim,
    /// A claim that treats an expired lease as still in flight, because of a possible outage: see
    /// `Health`.
    ClaimInGrace,
    Renewal,
    End,
}

/// The timeout of operations that the host transports.
const HOST_OPERATION_TIMEOUT: Duration = Duration::from_millis(500);

/// The pending operations on a remote store.
#[derive(Debug)]
pub struct Remote {
    pub health: Health,
    /// The owners of sample records that the store no longer has. The quotas stop counting the
    /// records that they stand for.
    pub lost_witnesses: Vec<Owner>,
    pub lost_records: LostRecords,
    pub notes: Notes,
    marks: Marks,
    failed_mark_updates: FailedUpdates,
    timeout: Duration,
    last_ticket: u64,
    requests: VecDeque<Request>,
    pending: FxHashMap<Ticket, PendingOperation>,
    /// The operations queued behind each owner's in-flight one. See [`queue_of`].
    queues: FxHashMap<u64, VecDeque<Request>>,
    /// The owner of the latest operation that ended, if that was a claim and never reached the
    /// store.
    unclaimed: Option<Owner>,
}

impl Remote {
    /// Creates the state with no operation pending. `store_name` must match across workers on the
    /// same store.
    pub fn new(config: &Config, store_name: &str) -> Self {
        let timeout = match &config.store {
            StoreConfig::Redis(redis) => redis.timeout,
            StoreConfig::SharedData(_) => HOST_OPERATION_TIMEOUT,
        };
        Self {
            health: Health::new(config, store_name),
            lost_witnesses: Vec::new(),
            lost_records: LostRecords::default(),
            notes: Notes::new(config),
            marks: Marks::default(),
            failed_mark_updates: FailedUpdates::default(),
            timeout,
            last_ticket: 0,
            requests: VecDeque::new(),
            pending: FxHashMap::default(),
            queues: FxHashMap::default(),
            unclaimed: None,
        }
    }

    /// Returns how long after submission an operation may still run.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Queues an operation of the exchange `id`. Returns whether the exchange will get an answer.
    pub fn ask(&mut self, op: StoreOp, id: ExchangeId, now: Timestamp) -> bool {
        let (operation, kind) = match op {
            StoreOp::RemoveMark(owner) => {
                let removal = self.marks.give_up(&owner);
                self.update_mark(removal, owner, now);
                return false;
            }
            StoreOp::Claim(claim) => {
                self.marks.on_claim(&claim, now);
                let is_in_grace = match claim.terms.on_abandoned {
                    OnAbandoned::Takeover => !self.health.may_take_over(now),
                    OnAbandoned::Retain => self.health.is_recovering(now),
                };
                let kind = if is_in_grace {
                    OperationKind::ClaimInGrace
                } else {
                    OperationKind::Claim
                };
                (Operation::Claim(claim), kind)
            }
            StoreOp::Renew(claim, write) => {
                (Operation::Write(claim, write), OperationKind::Renewal)
            }
            StoreOp::End(claim, write) => (Operation::Write(claim, write), OperationKind::End),
        };

        self.submit(operation, Requester::Exchange { id, kind }, now, now);
        true
    }

    fn update_mark(&mut self, write: Option<MarkWrite>, owner: Owner, now: Timestamp) {
        if let Some(write) = write {
            self.submit_mark_update(MarkUpdate::new(write, owner, now), now);
        }
    }

    /// Repeats some of the updates of marks that have failed, if that is due.
    pub fn retry_mark_updates(&mut self, now: Timestamp) {
        for update in self.failed_mark_updates.take_due(now) {
            self.submit_mark_update(update, now);
        }
    }

    fn submit_mark_update(&mut self, update: MarkUpdate, now: Timestamp) {
        let operation = Operation::Mark(update.write, update.owner);
        self.submit(operation, Requester::MarkUpdate(Box::new(update)), now, now);
    }

    /// Tries a write of the outbox. It may wait for its turn until `wait_until`.
    pub fn retry(
        &mut self,
        entry: EntryId,
        claim: ClaimRef,
        write: Write,
        wait_until: Timestamp,
        now: Timestamp,
    ) {
        let operation = Operation::Write(claim, write);
        self.submit(operation, Requester::Outbox(entry), wait_until, now);
    }

    /// Probes the store if it has accepted no write for too long.
    pub fn probe(&mut self, now: Timestamp, owner: impl FnOnce() -> Option<Owner>) {
        if let Some(key) = self.health.take_due_probe(now)
            && let Some(owner) = owner()
        {
            self.submit(Operation::Probe(key, owner), Requester::Probe, now, now);
        }
    }

    /// Whether this owner's claim has just failed without reaching the store, so that there is
    /// nothing to release.
    pub fn is_unclaimed(&self, owner: &Owner) -> bool {
        self.unclaimed == Some(*owner)
    }

    /// Asks whether the store has a claim that a worker left under another name.
    pub fn probe_for_spill(&mut self, key: StoreKey, owner: Owner, index: usize, now: Timestamp) {
        self.submit(
            Operation::Probe(key, owner),
            Requester::Spill(index),
            now,
            now,
        );
    }

    /// Asks whether the store still has a sample record that stands for a group in a quota's count.
    pub fn look_for_witness(&mut self, key: StoreKey, owner: Owner, now: Timestamp) {
        self.submit(Operation::Probe(key, owner), Requester::Witness, now, now);
    }

    /// Asks whether the store still has a completed record, if that is due.
    pub fn look_for_losses(&mut self, now: Timestamp) {
        if let Some(Sample { key, owner, .. }) = self.lost_records.begin_check(now) {
            self.submit(Operation::Probe(key, owner), Requester::Sample, now, now);
        }
    }

    /// Gives an operation its ticket and queues it. If its owner has one in flight, it waits behind
    /// that one.
    fn submit(
        &mut self,
        operation: Operation,
        requester: Requester,
        wait_until: Timestamp,
        now: Timestamp,
    ) {
        self.last_ticket = self.last_ticket.wrapping_add(1);
        let ticket = Ticket(self.last_ticket);
        let owner = *operation.owner();

        // Only an exchange's own completion shows when the record's TTL began. The outbox may
        // repeat one long after it was applied.
        let kept_until = if let Requester::Exchange { .. } = requester
            && let Operation::Write(_, Write::Complete { record_ttl, .. }) = &operation
        {
            Some(now.after(*record_ttl / 2))
        } else {
            None
        };
        let suspects_outage =
            matches!(operation, Operation::Claim(_)) && !self.health.may_take_over(now);
        let pending = PendingOperation {
            key: *operation.store_key(),
            owner,
            is_release: matches!(operation, Operation::Write(_, Write::Release)),
            is_fail: matches!(operation, Operation::Write(_, Write::Fail { .. })),
            is_claim: matches!(operation, Operation::Claim(_)),
            life: if let Operation::Write(_, write) = &operation {
                Some(RecordLife::after(write))
            } else {
                None
            },
            kept_until,
            since: now,
            requester,
        };
        self.pending.insert(ticket, pending);

        let request = Request {
            ticket,
            operation,
            asked_at: now,
            wait_until,
            suspects_outage,
        };
        match self.queues.get_mut(&queue_of(&owner)) {
            Some(queue) => queue.push_back(request),
            None => {
                self.queues.insert(queue_of(&owner), VecDeque::new());
                self.requests.push_back(request);
            }
        }
    }

    /// Returns when the first unsent operation was submitted.
    pub fn asked_at(&self) -> Option<Timestamp> {
        self.requests.front().map(|request| request.asked_at)
    }

    pub fn next_request(&mut self) -> Option<Request> {
        self.requests.pop_front()
    }

    /// Finishes an operation: notes what `answer` shows about the store's health and lost records,
    /// and unblocks the owner's next operation. Returns who waits for the answer. After the last
    /// step to a mark, `answer` becomes that of the claim.
    pub fn finish(
        &mut self,
        ticket: Ticket,
        answer: &mut Answer,
        now: Timestamp,
    ) -> Option<PendingOperation> {
        let mut pending = self.pending.remove(&ticket)?;

        let is_unclaimed = pending.is_claim && *answer == Answer::NotSent;
        self.unclaimed = is_unclaimed.then_some(pending.owner);

        // To a probe, `Stale` means that the store no longer has this owner's record.
        if let (Requester::Witness, Answer::Write(Ok(WriteReply::Stale))) =
            (&pending.requester, &*answer)
        {
            self.lost_witnesses.push(pending.owner);
        }
        if let Requester::Exchange { .. } = pending.requester {
            self.lost_records
                .on_use(pending.completed_record(answer), now);
        }
        self.health
            .on_answer(&pending.key, pending.health_sign(answer), now);
        self.note_if_open(&pending, answer);

        self.unblock_next(&pending.owner);
        if let Requester::MarkUpdate(update) = &pending.requester {
            self.failed_mark_updates.on_answer(update, answer, now);
        } else if !self.marks.is_empty() {
            self.follow_mark(&mut pending, answer, now);
        }
        Some(pending)
    }

    /// Sends the next step of a claim that has a mark, or lets the mark follow a write.
    fn follow_mark(&mut self, pending: &mut PendingOperation, answer: &mut Answer, now: Timestamp) {
        let owner = pending.owner;

        if pending.is_for_claim() {
            let step_answer = std::mem::replace(answer, Answer::NotSent);
            match self.marks.on_claim_answer(&owner, step_answer, now) {
                Next::Ask(operation) => {
                    let requester = std::mem::replace(&mut pending.requester, Requester::Nobody);
                    self.submit(operation, requester, now, now);
                }
                Next::Answer(result) => *answer = Answer::Claim(result),
            }
        } else if let Some(life) = pending.life {
            let change = self
                .marks
                .on_write_answer(&owner, life, answer.to_write(), now);
            self.update_mark(change, owner, now);
        }
    }

    /// Queues a note if `answer` shows that the record has failed or is abandoned.
    fn note_if_open(&mut self, pending: &PendingOperation, answer: &Answer) {
        let is_in_grace = matches!(
            pending.requester,
            Requester::Exchange {
                kind: OperationKind::ClaimInGrace,
                ..
            }
        );

        match answer {
            // A failure is news even for a key that was just noted: it has been released since.
            Answer::Write(Ok(WriteReply::Applied)) if pending.is_fail => {
                self.notes.add(pending.key);
            }
            Answer::Claim(Ok(ClaimReply::Abandoned { .. })) if is_in_grace => {}
            Answer::Claim(Ok(ClaimReply::Failed { .. } | ClaimReply::Abandoned { .. })) => {
                self.notes.add_once(pending.key);
            }
            Answer::Claim(_)
            | Answer::ClaimedWithMark { .. }
            | Answer::Write(_)
            | Answer::Mark(_)
            | Answer::LookUp(_)
            | Answer::NotSent
            | Answer::UploadInterrupted => {}
        }
    }

    /// Lets the owner's next operation go, or removes its empty queue.
    fn unblock_next(&mut self, owner: &Owner) {
        let Some(queue) = self.queues.get_mut(&queue_of(owner)) else {
            return;
        };

        if let Some(next) = queue.pop_front() {
            self.requests.push_back(next);
        } else {
            self.queues.remove(&queue_of(owner));
        }
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Discards unsent operations and returns all pending tickets.
    pub fn abandon(&mut self) -> Vec<Ticket> {
        self.requests.clear();
        self.queues.clear();

        let mut tickets: Vec<_> = self.pending.keys().copied().collect();
        tickets.sort_unstable();
        tickets
    }
}

impl PendingOperation {
    /// Whether the operation is an exchange's claim, or a step to its mark.
    const fn is_for_claim(&self) -> bool {
        matches!(
            self.requester,
            Requester::Exchange {
                kind: OperationKind::Claim | OperationKind::ClaimInGrace,
                ..
            }
        )
    }

    /// The record that this operation has completed, if `answer` confirms one.
    fn completed_record(&self, answer: &Answer) -> Option<Sample> {
        if !matches!(answer, Answer::Write(Ok(WriteReply::Applied))) {
            return None;
        }

        Some(Sample {
            key: self.key,
            owner: self.owner,
            kept_until: self.kept_until?,
        })
    }

    /// What the `answer` to this operation shows about the store.
    const fn health_sign(&self, answer: &Answer) -> HealthSign {
        match answer {
            Answer::NotSent
            | Answer::UploadInterrupted
            | Answer::Claim(Err(StoreError::Unavailable))
            | Answer::Write(Err(StoreError::Unavailable)) => HealthSign::Failed,
            Answer::Claim(Ok(ClaimReply::Claimed { .. })) | Answer::ClaimedWithMark { .. } => {
                HealthSign::Wrote
            }
            Answer::Write(Ok(_)) if matches!(self.requester, Requester::Probe) => HealthSign::Wrote,
            Answer::Write(Ok(WriteReply::Applied)) if !self.is_release => HealthSign::Wrote,
            // The error is about this record. A probe of its key would fail before its write, so
            // the key must not become that of the next probe.
            Answer::Claim(Err(_)) | Answer::Write(Err(_)) => HealthSign::Nothing,
            Answer::Claim(Ok(_)) | Answer::Write(Ok(_)) | Answer::Mark(_) | Answer::LookUp(_) => {
                HealthSign::Read
            }
        }
    }
}

/// Returns an owner's 64-bit queue id. Colliding owners merely wait for each other.
fn queue_of(owner: &Owner) -> u64 {
    owner
        .bytes()
        .first_chunk()
        .map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Converts the store's answer to an exchange's operation. An answer of another kind is a store
/// failure.
pub fn exchange_answer(kind: OperationKind, answer: Answer) -> StoreAnswer {
    match kind {
        OperationKind::Claim => StoreAnswer::Claim(answer.into_claim()),
        OperationKind::ClaimInGrace => {
            StoreAnswer::Claim(answer.into_claim().map(abandoned_as_in_flight))
        }
        OperationKind::Renewal => StoreAnswer::Renew(answer.to_write()),
        OperationKind::End => StoreAnswer::End(answer.to_write()),
    }
}

/// Turns `Abandoned` into `InFlight`, because after an outage the owner of an expired lease may
/// still write: see `Health`.
fn abandoned_as_in_flight(reply: ClaimReply) -> ClaimReply {
    let elapsed = Duration::ZERO;
    let remaining = GRACE;

    if let ClaimReply::Abandoned { fingerprint, .. } = reply {
        ClaimReply::InFlight {
            fingerprint,
            elapsed,
            remaining,
        }
    } else if let ClaimReply::OtherCredential(FirstRequest::Abandoned { .. }) = reply {
        ClaimReply::OtherCredential(FirstRequest::InFlight { elapsed, remaining })
    } else {
        reply
    }
}
