//! Where a worker's records are: in this process, or in a remote store.
//!
//! Operations on a remote store leave with a [`Ticket`], and their answers return with it. Who carries them doesn't matter
//! here: the [`Link`](super::redis_link::Link), a client of the proxy's own, or a test. Each operation has exactly one answer.
//!
//! Each owner has only one operation out at a time: a renewal that is carried out after the claim's release would
//! create the record anew.

use std::collections::VecDeque;
use std::time::Duration;

use super::ExchangeId;
use super::health::{GRACE, Health, Sign};
use crate::clock::Timestamp;
use crate::config::{Config, OnAbandoned, StoreConfig};
use crate::exchange::{StoreAnswer, StoreOp};
use crate::key::StoreKey;
use crate::record::Owner;
use crate::sorted::IdMap;
use crate::store::outbox::EntryId;
use crate::store::redis::{Answer, Operation};
use crate::store::{ClaimRef, ClaimReply, StoreError, Write, WriteReply};

pub enum Backend<T> {
    /// In this process: answers at once.
    Embedded(T),
    /// Elsewhere: answers later.
    Remote(Box<Remote>),
}

/// Names an operation on a remote store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(super) u64);

impl From<Ticket> for u64 {
    fn from(ticket: Ticket) -> Self {
        ticket.0
    }
}

/// An operation to be carried out.
#[derive(Debug)]
pub struct Request {
    /// Returns with the answer.
    pub ticket: Ticket,
    /// What is asked for.
    pub operation: Operation,
    pub asked_at: Timestamp,
}

/// Who waits for an operation's answer, and since when.
#[derive(Debug)]
pub struct Waiting {
    key: StoreKey,
    owner: Owner,
    /// A full Redis still deletes, so a release shows nothing.
    is_release: bool,
    pub since: Timestamp,
    pub by: By,
}

#[derive(Debug)]
pub enum By {
    Exchange {
        id: ExchangeId,
        asked: Asked,
    },
    Outbox(EntryId),
    /// A probe: it shows whether the store accepts writes.
    Probe,
    /// A probe for a claim of the spill with this index in [`Aliases`](super::aliases::Aliases).
    Alias(usize),
}

/// What an exchange asked for.
#[derive(Debug, Clone, Copy)]
pub enum Asked {
    Claim,
    /// A claim that takes nothing over: see [`Health`].
    PatientClaim,
    Renewal,
    End,
}

/// How long after it was asked for an operation may be carried out, where a host carries it.
const LONGEST_OPERATION: Duration = Duration::from_millis(500);

/// The operations on a remote store that are out.
#[derive(Debug)]
pub struct Remote {
    pub health: Health,
    timeout: Duration,
    last_ticket: u64,
    requests: VecDeque<Request>,
    waiting: IdMap<Ticket, Waiting>,
    /// For each owner of which an operation is out: those that come after it. See [`queue_of`].
    queues: IdMap<u64, VecDeque<Request>>,
}

impl Remote {
    /// `store_name`: the same for all workers on the same store.
    pub fn new(config: &Config, store_name: &str) -> Self {
        let timeout = match &config.store {
            StoreConfig::Redis(redis) => redis.timeout,
            StoreConfig::SharedData(_) => LONGEST_OPERATION,
        };
        Self {
            health: Health::of(config, store_name),
            timeout,
            last_ticket: 0,
            requests: VecDeque::new(),
            waiting: IdMap::default(),
            queues: IdMap::default(),
        }
    }

    /// How long after it was asked for an operation may be carried out.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    pub fn ask(&mut self, op: StoreOp, id: ExchangeId, now: Timestamp) {
        let (operation, asked) = match op {
            StoreOp::Claim(mut claim)
                if claim.terms.on_abandoned == OnAbandoned::Takeover
                    && !self.health.may_take_over(&claim.key, now) =>
            {
                claim.terms.on_abandoned = OnAbandoned::Retain;
                (Operation::Claim(claim), Asked::PatientClaim)
            }
            StoreOp::Claim(claim) => (Operation::Claim(claim), Asked::Claim),
            StoreOp::Renew(claim, write) => (Operation::Write(claim, write), Asked::Renewal),
            StoreOp::End(claim, write) => (Operation::Write(claim, write), Asked::End),
        };
        self.submit(operation, By::Exchange { id, asked }, now);
    }

    /// Tries a write of the outbox.
    pub fn retry(&mut self, entry: EntryId, claim: ClaimRef, write: Write, now: Timestamp) {
        self.submit(Operation::Write(claim, write), By::Outbox(entry), now);
    }

    /// Probes each part of the store that has accepted no write for too long.
    pub fn probe(&mut self, now: Timestamp, mut owner: impl FnMut() -> Option<Owner>) {
        while let Some(key) = self.health.next_silent(now)
            && let Some(owner) = owner()
        {
            self.submit(Operation::Probe(key, owner), By::Probe, now);
        }
    }

    /// Asks whether the store has a claim that a worker left under another name.
    pub fn look_for(&mut self, key: StoreKey, owner: Owner, alias: usize, now: Timestamp) {
        self.submit(Operation::Probe(key, owner), By::Alias(alias), now);
    }

    fn submit(&mut self, operation: Operation, by: By, now: Timestamp) {
        self.last_ticket = self.last_ticket.wrapping_add(1);
        let ticket = Ticket(self.last_ticket);
        let (key, owner) = (*operation.store_key(), *operation.owner());
        let is_release = matches!(operation, Operation::Write(_, Write::Release));
        self.waiting.insert(ticket, Waiting { key, owner, is_release, since: now, by });
        let request = Request { ticket, operation, asked_at: now };
        match self.queues.get_mut(queue_of(&owner)) {
            Some(queue) => queue.push_back(request),
            None => {
                self.queues.insert(queue_of(&owner), VecDeque::new());
                self.requests.push_back(request);
            }
        }
    }

    /// When the first operation that was not carried yet was asked for.
    pub fn asked_at(&self) -> Option<Timestamp> {
        self.requests.front().map(|request| request.asked_at)
    }

    pub fn next_request(&mut self) -> Option<Request> {
        self.requests.pop_front()
    }

    /// The operation was answered. Returns who waits for that, and lets the owner's next operation go.
    pub fn take(&mut self, ticket: Ticket, answer: &Answer, now: Timestamp) -> Option<Waiting> {
        let waiting = self.waiting.remove(ticket)?;
        let sign = match answer {
            Answer::NotSent
            | Answer::Claim(Err(StoreError::Unavailable))
            | Answer::Write(Err(StoreError::Unavailable)) => Sign::Failed,
            Answer::Claim(Ok(ClaimReply::Claimed { .. })) => Sign::Wrote,
            Answer::Write(Ok(_)) if matches!(waiting.by, By::Probe) => Sign::Wrote,
            Answer::Write(Ok(WriteReply::Applied)) if !waiting.is_release => Sign::Wrote,
            // A probe of such a record would not get as far as its write.
            Answer::Claim(Err(_)) | Answer::Write(Err(_)) => Sign::Nothing,
            Answer::Claim(Ok(_)) | Answer::Write(Ok(_)) => Sign::Read,
        };
        self.health.on_answer(&waiting.key, sign, now);
        if let Some(queue) = self.queues.get_mut(queue_of(&waiting.owner)) {
            match queue.pop_front() {
                Some(next) => self.requests.push_back(next),
                None => drop(self.queues.remove(queue_of(&waiting.owner))),
            }
        }
        Some(waiting)
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Everything that still waits: no answer will come.
    pub fn abandon(&mut self) -> Vec<Ticket> {
        self.requests.clear();
        self.queues = IdMap::default();
        self.waiting.iter().map(|(number, _)| Ticket(number)).collect()
    }
}

/// An owner's queue. Two owners that share one, which 2^64 tries would find, only wait for each other.
fn queue_of(owner: &Owner) -> u64 {
    owner.bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The answer to an exchange's operation. An answer of another kind is a store failure.
pub fn exchange_answer(asked: Asked, answer: Answer) -> StoreAnswer {
    match asked {
        Asked::Claim | Asked::PatientClaim => StoreAnswer::Claim(match answer {
            Answer::Claim(Ok(ClaimReply::Abandoned { fingerprint }))
                if matches!(asked, Asked::PatientClaim) =>
            {
                Ok(ClaimReply::InFlight { fingerprint, elapsed: Duration::ZERO, remaining: GRACE })
            }
            Answer::Claim(result) => result,
            Answer::Write(_) | Answer::NotSent => Err(StoreError::Unavailable),
        }),
        Asked::Renewal => StoreAnswer::Renew(write_answer(answer)),
        Asked::End => StoreAnswer::End(write_answer(answer)),
    }
}

/// The answer to a fenced write. An answer of another kind is a store failure.
pub fn write_answer(answer: Answer) -> Result<WriteReply, StoreError> {
    match answer {
        Answer::Write(result) => result,
        Answer::Claim(_) | Answer::NotSent => Err(StoreError::Unavailable),
    }
}
