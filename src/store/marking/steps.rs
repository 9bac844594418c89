//! The steps from a claim to its mark, or to its refusal.
//!
//! ```text
//! Claim ──granted──> Take ──applied──> claimed
//!                    ^  │ another record's
//!   gone, or a 4xx   │  v
//!                   LookUp ──any other record──> Release ──> other credential
//! ```

use std::time::Duration;

use crate::clock::Timestamp;
use crate::record::mark::{
    Mark, MarkChange, MarkOwner, MarkReply, MarkWrite, MarkedRecord, life_for,
};
use crate::request::key::MarkName;
use crate::store::redis::{Answer, Operation};
use crate::store::{Claim, ClaimRef, ClaimReply, FirstRequest, StoreError, Write};

/// How many marks of other records one claim tries to replace. Each further one belongs to a request
/// that has taken the mark and has ended since.
const MAX_LOOK_UPS: u8 = 4;

/// What follows an answer of the store.
#[derive(Debug)]
pub enum Next {
    Ask(Operation),
    Answer(Result<ClaimReply, StoreError>),
}

/// A claim on its way to its mark.
#[derive(Debug)]
pub(super) struct Taking {
    /// Its `attempt` is 0 until the store has granted it.
    claim: ClaimRef,
    name: MarkName,
    life: Duration,
    asked_at: Timestamp,
    look_ups: u8,
    step: Step,
}

/// The operation whose answer is awaited.
#[derive(Debug)]
enum Step {
    Claim,
    Take,
    /// Of the record that this owner's mark names.
    LookUp(MarkOwner),
    /// Of the claim, which then gets this answer.
    Release(Result<ClaimReply, StoreError>),
}

impl Taking {
    pub fn new(claim: &Claim, name: MarkName, now: Timestamp) -> Self {
        let terms = &claim.terms;
        Self {
            claim: ClaimRef {
                key: claim.key,
                owner: terms.owner,
                fingerprint: terms.fingerprint,
                attempt: 0,
            },
            name,
            life: life_for(terms.record_ttl.max(terms.lock_ttl)),
            asked_at: now,
            look_ups: 0,
            step: Step::Claim,
        }
    }

    /// Returns the attempt that the store has granted, once it has.
    pub fn attempt(&self) -> Option<u32> {
        Some(self.claim.attempt).filter(|attempt| *attempt > 0)
    }

    /// Returns when the mark expires at the earliest, if it has been taken.
    pub fn expiry(&self) -> Timestamp {
        self.asked_at.after(self.life)
    }

    pub fn on_answer(&mut self, answer: Answer) -> Next {
        match (&self.step, answer) {
            (Step::Claim, Answer::Claim(Ok(ClaimReply::Claimed { attempt }))) => {
                self.claim.attempt = attempt;
                self.take(None)
            }
            (Step::Claim, Answer::ClaimedWithMark { attempt }) => {
                self.claim.attempt = attempt;
                Next::Answer(Ok(ClaimReply::Claimed { attempt }))
            }
            (Step::Claim, answer) => Next::Answer(answer.into_claim()),
            (Step::Take, Answer::Mark(MarkReply::Applied)) => {
                let attempt = self.claim.attempt;
                Next::Answer(Ok(ClaimReply::Claimed { attempt }))
            }
            (Step::Take, Answer::Mark(MarkReply::Other(mark))) => self.look_up(mark),
            (Step::LookUp(owner), Answer::LookUp(record)) => match refusal_by(record) {
                Some(first) => self.release(Ok(ClaimReply::OtherCredential(first))),
                None => self.take(Some(*owner)),
            },
            (Step::Release(result), Answer::Write(Ok(_))) => Next::Answer(result.clone()),
            (Step::Release(_), _) => Next::Answer(Err(StoreError::Interrupted)),
            // The exchange takes these errors for the claim's own, and releases nothing.
            (
                Step::Take | Step::LookUp(_),
                Answer::Write(Err(
                    error @ (StoreError::Full | StoreError::OverShare | StoreError::Unreadable),
                )),
            ) => self.release(Err(error)),
            (Step::Take, _) if self.look_ups == 0 && self.claim.attempt == 1 => {
                Next::Answer(Err(StoreError::Unavailable))
            }
            (Step::Take | Step::LookUp(_), _) => Next::Answer(Err(StoreError::Interrupted)),
        }
    }

    fn take(&mut self, replaces: Option<MarkOwner>) -> Next {
        self.step = Step::Take;
        Next::Ask(Operation::Mark(
            MarkWrite {
                name: self.name,
                mark: Mark::new(self.claim.key, &self.claim.owner),
                change: MarkChange::Take {
                    life: self.life,
                    replaces,
                },
            },
            self.claim.owner,
        ))
    }

    fn look_up(&mut self, mark: Mark) -> Next {
        if self.look_ups == MAX_LOOK_UPS {
            let first = FirstRequest::InFlight {
                elapsed: Duration::ZERO,
                remaining: Duration::ZERO,
            };
            return self.release(Ok(ClaimReply::OtherCredential(first)));
        }

        self.look_ups += 1;
        self.step = Step::LookUp(mark.owner);
        let record = mark.record.with_caller(self.claim.key.caller());
        Next::Ask(Operation::LookUp(record, self.claim.owner))
    }

    fn release(&mut self, result: Result<ClaimReply, StoreError>) -> Next {
        self.step = Step::Release(result);
        Next::Ask(Operation::Write(self.claim, Write::Release))
    }
}

/// Returns why a request with another credential must not run, or `None` if it may. A 4xx may have
/// been for the first credential, so the retry with a better one has to be paid.
fn refusal_by(record: MarkedRecord) -> Option<FirstRequest> {
    match record {
        MarkedRecord::Gone
        | MarkedRecord::Completed {
            status: 400..500, ..
        } => None,
        MarkedRecord::InFlight { elapsed, remaining } => {
            Some(FirstRequest::InFlight { elapsed, remaining })
        }
        MarkedRecord::Abandoned { request } => Some(FirstRequest::Abandoned { request }),
        MarkedRecord::Failed { status, request } | MarkedRecord::Completed { status, request } => {
            Some(FirstRequest::Ended { status, request })
        }
    }
}
