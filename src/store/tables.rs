//! The embedded store: a table of records, and a second one for their marks, so that marks take no
//! room from records.

use super::embedded::StoreEvents;
use super::marking::{Marks, Next, RecordLife};
use super::redis::{Answer, Operation};
use super::{Claim, ClaimRef, ClaimReply, Store, StoreError, Table, Write, WriteReply};
use crate::clock::Timestamp;
use crate::record::Owner;
use crate::record::mark::{MarkReply, MarkWrite};

/// A store whose claims get their marks.
pub struct Tables {
    records: Box<dyn Table>,
    /// `None` if no rule marks keys.
    marks: Option<Box<dyn Table>>,
    held: Marks,
}

impl Tables {
    #[must_use]
    pub fn new(records: Box<dyn Table>, marks: Option<Box<dyn Table>>) -> Self {
        Self {
            records,
            marks,
            held: Marks::default(),
        }
    }

    /// Removes the mark of this owner's claim, if it has one.
    pub fn remove_mark(&mut self, owner: &Owner, now: Timestamp) {
        let removal = self.held.give_up(owner);
        self.update_mark(removal, now);
    }

    /// A mark that can't be changed expires as its claim has written it.
    fn update_mark(&mut self, write: Option<MarkWrite>, now: Timestamp) {
        if let Some(write) = write {
            let _ = self.write_mark(&write, now);
        }
    }

    fn write_mark(&mut self, write: &MarkWrite, now: Timestamp) -> Result<MarkReply, StoreError> {
        let marks = self.marks.as_mut().ok_or(StoreError::Unavailable)?;
        marks.write_mark(write, now)
    }

    fn carry_out(&mut self, operation: &Operation, now: Timestamp) -> Answer {
        let answer = match operation {
            Operation::Mark(write, _) => self.write_mark(write, now).map(Answer::Mark),
            Operation::LookUp(key, _) => self.records.look_up(key, now).map(Answer::LookUp),
            Operation::Write(claim, write) => {
                Ok(Answer::Write(self.records.write(claim, write, now)))
            }
            Operation::Claim(_) | Operation::Probe(..) => Err(StoreError::Unavailable),
        };
        answer.unwrap_or_else(|error| Answer::Write(Err(error)))
    }
}

impl Store for Tables {
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError> {
        let reply = self.records.claim(claim, now);
        if claim.mark.is_none() || !matches!(reply, Ok(ClaimReply::Claimed { .. })) {
            return reply;
        }

        self.held.on_claim(claim, now);
        let mut answer = Answer::Claim(reply);
        loop {
            match self.held.on_claim_answer(&claim.terms.owner, answer, now) {
                Next::Ask(operation) => answer = self.carry_out(&operation, now),
                Next::Answer(reply) => return reply,
            }
        }
    }

    fn write(
        &mut self,
        claim: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let reply = self.records.write(claim, write, now);
        if !self.held.is_empty() {
            let life = RecordLife::after(write);
            let change = self.held.on_write_answer(&claim.owner, life, reply, now);
            self.update_mark(change, now);
        }
        reply
    }

    fn take_events(&mut self) -> StoreEvents {
        self.records.take_events()
    }
}

impl std::fmt::Debug for Tables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tables")
    }
}
