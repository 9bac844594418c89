//! Gets each granted claim its [mark](crate::record::mark), and lets that mark follow the record.
//! It performs no I/O, and serves every store.
//!
//! The record is claimed first. A mark that arrived before its record would name one that looks
//! gone, and another request would replace it.

mod steps;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::steps::Next;
use self::steps::Taking;
use super::redis::Answer;
use super::{Claim, ClaimReply, StoreError, Write, WriteReply};
use crate::clock::Timestamp;
use crate::config::OnAbandoned;
use crate::record::Owner;
use crate::record::mark::{Mark, MarkChange, MarkWrite, life_for, outlasts_closely};
use crate::request::key::MarkName;

/// How often the claims are forgotten whose last write was never answered.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);

/// The marks of one worker's claims, from each claim until its last write.
#[derive(Debug, Default)]
pub struct Marks {
    held: BTreeMap<Owner, HeldMark>,
    next_sweep: Timestamp,
}

/// A mark that a claim has, or may have.
#[derive(Debug)]
struct HeldMark {
    name: MarkName,
    mark: Mark,
    /// Set until the claim is answered.
    taking: Option<Taking>,
    /// When the mark expires at the earliest. `None` if it may not have been written.
    expires: Option<Timestamp>,
    /// The record may be of an earlier attempt. It then outlasts a release, and needs its mark.
    may_be_takeover: bool,
    lock_ttl: Duration,
    /// A live claim is renewed within each `lock_ttl`.
    heard_at: Timestamp,
}

/// What a fenced write does to its record's life.
#[derive(Debug, Clone, Copy)]
pub enum RecordLife {
    Renewed(Duration),
    Final(Duration),
    Released,
}

impl RecordLife {
    #[must_use]
    pub fn after(write: &Write) -> Self {
        match write {
            Write::Renew {
                lock_ttl,
                record_ttl,
            } => Self::Renewed(*record_ttl.max(lock_ttl)),
            Write::Complete {
                record_ttl: ttl, ..
            }
            | Write::Fail {
                failed_ttl: ttl, ..
            } => Self::Final(*ttl),
            Write::Release => Self::Released,
        }
    }
}

impl Marks {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Notes a claim that is about to be sent. Its answer belongs to [`Self::on_claim_answer`].
    pub fn on_claim(&mut self, claim: &Claim, now: Timestamp) {
        let Some(name) = claim.mark else { return };
        self.sweep(now);

        let terms = &claim.terms;
        let held = HeldMark {
            name,
            mark: Mark::new(claim.key, &terms.owner),
            taking: Some(Taking::new(claim, name, now)),
            expires: None,
            may_be_takeover: terms.on_abandoned == OnAbandoned::Takeover,
            lock_ttl: terms.lock_ttl,
            heard_at: now,
        };
        self.held.insert(terms.owner, held);
    }

    /// Handles the answer to a claim, or to the operation that the previous call has asked for. The
    /// answer to a claim without a mark is final.
    pub fn on_claim_answer(&mut self, owner: &Owner, answer: Answer, now: Timestamp) -> Next {
        let Some(held) = self.held.get_mut(owner) else {
            return Next::Answer(answer.into_claim());
        };
        let Some(taking) = &mut held.taking else {
            return Next::Answer(answer.into_claim());
        };

        held.heard_at = now;
        let has_sent_nothing = answer == Answer::NotSent && taking.attempt().is_none();
        let next = taking.on_answer(answer);
        if let Some(attempt) = taking.attempt() {
            held.may_be_takeover = attempt > 1;
        }

        match &next {
            Next::Ask(_) => {}
            Next::Answer(Ok(ClaimReply::Claimed { .. })) => {
                held.expires = Some(taking.expiry());
                held.taking = None;
            }
            // The mark may have been written. The exchange goes on to release the claim, or to run
            // without it.
            Next::Answer(Err(StoreError::Unavailable | StoreError::Interrupted))
                if !has_sent_nothing =>
            {
                held.taking = None;
            }
            Next::Answer(_) => drop(self.held.remove(owner)),
        }
        next
    }

    /// Handles the answer to a fenced write, and returns the change that the mark now needs, if any.
    pub fn on_write_answer(
        &mut self,
        owner: &Owner,
        life: RecordLife,
        answer: Result<WriteReply, StoreError>,
        now: Timestamp,
    ) -> Option<MarkWrite> {
        let held = self.held.get_mut(owner)?;
        held.heard_at = now;

        if answer.ok()? == WriteReply::Stale {
            self.held.remove(owner);
            return None;
        }
        match life {
            RecordLife::Renewed(ttl) => held.follow(ttl, now),
            RecordLife::Final(ttl) => self.held.remove(owner)?.follow(ttl, now),
            RecordLife::Released if held.may_be_takeover => {
                self.held.remove(owner);
                None
            }
            RecordLife::Released => self.give_up(owner),
        }
    }

    /// Forgets the claim's mark, and returns the write that removes it.
    pub fn give_up(&mut self, owner: &Owner) -> Option<MarkWrite> {
        Some(self.held.remove(owner)?.write(MarkChange::Remove))
    }

    fn sweep(&mut self, now: Timestamp) {
        if now < self.next_sweep {
            return;
        }

        self.next_sweep = now.after(SWEEP_PAUSE);
        self.held.retain(|_, held| {
            held.taking.is_some() || now.since(held.heard_at) <= held.lock_ttl + SWEEP_PAUSE
        });
    }
}

impl HeldMark {
    /// Returns the write that lets the mark last as long as a record which now has `record_ttl`,
    /// unless it does.
    fn follow(&mut self, record_ttl: Duration, now: Timestamp) -> Option<MarkWrite> {
        let fits = |expires: Timestamp| outlasts_closely(expires.since(now), record_ttl);
        if self.expires.is_some_and(fits) {
            return None;
        }

        let life = life_for(record_ttl);
        self.expires = Some(now.after(life));
        Some(self.write(MarkChange::Keep { life }))
    }

    const fn write(&self, change: MarkChange) -> MarkWrite {
        MarkWrite {
            name: self.name,
            mark: self.mark,
            change,
        }
    }
}
