//! The random model's link between its workers and the remote store, with delays, failures and
//! outages.
//!
//! The store carries out an operation in one step and answers it in another, unless the worker
//! gives up on it first. Times are in milliseconds.

use idempotency::clock::Timestamp;
use idempotency::store::redis::{Answer, Operation};
use idempotency::store::{Write, WriteReply};
use idempotency::worker::Ticket;

use super::oracle::Verdict;
use super::steps::OpId;
use super::store::{Mistake, carry_out_with, unavailable};
use super::world::World;

/// The store ignores operations older than this.
const TIMEOUT: u64 = 500;

/// A pending or timed-out operation.
pub struct Op {
    pub worker: usize,
    ticket: Ticket,
    operation: Operation,
    asked_at: u64,
    /// The store's answer, once it has carried the operation out.
    pub answer: Option<Answer>,
    /// Whether its worker is still there to get the answer.
    pub is_awaited: bool,
}

impl World {
    /// Collects a worker's operations. Unknown claims are attributed to `acting`.
    pub fn take_operations(&mut self, worker: usize, acting: Option<u32>) -> Verdict {
        while self.settings.remote
            && let Some(request) = self.proxy(worker).next_request()
        {
            let (ticket, operation) = (request.ticket, request.operation);
            let owner = *operation.owner();
            // A probe only asks whether the store answers, so it is no step of the model.
            if let Operation::Probe(..) = operation {
                let answer = if self.is_away() {
                    Answer::NotSent
                } else {
                    Answer::Write(Ok(WriteReply::Applied))
                };
                self.call(worker, None, |proxy| proxy.answer(ticket, answer))?;
                continue;
            }

            if !self.owners.contains_key(&owner)
                && let Some((_, &id)) = self
                    .owners
                    .iter()
                    .find(|(known, _)| known.successor() == owner)
            {
                self.owners.insert(owner, id);
                self.try_again(id)?;
            }

            // An operation belongs to the request whose claim has this owner.
            let id = *self
                .owners
                .entry(owner)
                .or_insert_with(|| acting.expect("a claim of a stream's callback"));
            let stream = self.stream(id);
            stream.store_key.get_or_insert(*operation.store_key());
            stream.asked += 1;
            let op_id = OpId(id, stream.asked);
            let asked_at = self.now();
            self.ops.insert(
                op_id,
                Op {
                    worker,
                    ticket,
                    operation,
                    asked_at,
                    answer: None,
                    is_awaited: true,
                },
            );

            let thread = self.seats[&worker].thread;
            if self.is_away() {
                self.count("the store was away");
                self.give_up(op_id)?;
            } else if self.settings.at_once || self.is_prompt {
                // A planned failure loses the operation (`false`), or only its reply (`true`).
                let fails = self.fails_next.remove(&thread);
                if fails != Some(false) {
                    self.carry(op_id)?;
                }
                if fails.is_some() {
                    self.give_up(op_id)?
                } else {
                    self.answer(op_id, false)?
                }
            }
        }
        Ok(())
    }

    pub fn is_away(&self) -> bool {
        self.now() < self.away_until
    }

    /// Applies an operation to the store.
    pub fn carry(&mut self, id: OpId) -> Verdict {
        let (now, at, is_away) = (self.now(), self.store_now(), self.is_away());
        let is_in_time = |op: &&mut Op| !is_away && now < op.asked_at + TIMEOUT;
        let Some(op) = self.ops.get_mut(&id).filter(is_in_time) else {
            return Ok(());
        };

        let operation = op.operation.clone();
        let is_late = !op.is_awaited;
        let answer = carry_out_with(
            self.settings.mistake,
            &mut self.store,
            &operation,
            Timestamp::from_millis(at),
        );
        op.answer = Some(answer.clone());

        if is_late {
            self.ops.remove(&id);
            self.count("an operation was carried out late");
        }
        if self.streams[&id.0].store_key != Some(*operation.store_key()) {
            // This looks up a redirect under another store key, which the oracle doesn't follow.
            return Ok(());
        }

        if let Answer::Write(Ok(WriteReply::Stale)) = answer {
            self.count("a stale write");
        }
        self.oracle
            .carried_out(id.0, self.key_and_body(id.0), &operation, &answer, at)
    }

    /// Delivers the store's answer to an operation, if there is one, once or `twice`.
    pub fn answer(&mut self, id: OpId, twice: bool) -> Verdict {
        let Some((op, answer)) = self
            .ops
            .get(&id)
            .and_then(|op| Some((op, op.answer.clone()?)))
        else {
            return Ok(());
        };

        let (worker, ticket) = (op.worker, op.ticket);
        self.tell(id, answer.clone())?;
        if !twice {
            return Ok(());
        }
        self.count("an answer came twice");
        self.call(worker, None, |proxy| proxy.answer(ticket, answer))
    }

    /// Times out overdue operations. A busy thread gets its answers later.
    pub fn give_up_late(&mut self, busy: Option<usize>) -> Verdict {
        let now = self.now();
        self.ops
            .retain(|_, op| op.is_awaited || now < op.asked_at + TIMEOUT);
        let late = self
            .ops
            .iter()
            .filter(|(_, op)| now >= op.asked_at + TIMEOUT);
        let late = late.filter(|(_, op)| Some(self.seats[&op.worker].thread) != busy);
        late.map(|(id, _)| *id)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|id| self.give_up(id))
    }

    /// Tells the worker that an operation, or its reply, is lost.
    pub fn give_up(&mut self, id: OpId) -> Verdict {
        let Some(op) = self.ops.get(&id).filter(|op| op.is_awaited) else {
            return Ok(());
        };

        let answer = match op.answer {
            Some(_) => unavailable(&op.operation),
            None => Answer::NotSent,
        };
        self.count(if op.answer.is_some() {
            "a reply is lost"
        } else {
            "an operation is lost"
        });
        if self.settings.mistake == Some(Mistake::Silence) {
            self.ops.remove(&id);
            return Ok(());
        }
        self.tell(id, answer)
    }

    /// Delivers an operation's result to its worker.
    fn tell(&mut self, id: OpId, answer: Answer) -> Verdict {
        let Op {
            worker,
            ticket,
            operation,
            ..
        } = self.ops.remove(&id).expect("an operation that is out");

        // Once a final write has its result, the client may get the end of its response.
        let is_end = matches!(&operation, Operation::Write(_, write) if !matches!(write, Write::Renew { .. }));
        self.stream(id.0).waits_for_record &= !is_end;
        let is_answered = matches!(answer, Answer::Claim(Ok(_)) | Answer::Write(Ok(_)));
        if !is_answered && !self.is_away() {
            self.disturb(self.envoy_of(self.seats[&worker].thread));
        }
        self.call(worker, None, |proxy| proxy.answer(ticket, answer))
    }
}
