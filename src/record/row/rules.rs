//! Decides each request. Tests compare the replies with those of Redis.

use std::time::Duration;

use super::{
    Change, Claim, Decision, Found, Head, Reply, Request, Resolution, Shown, Situation, Upload,
    Writer,
};
use crate::clock::Timestamp;
use crate::record::{
    ClaimDecision, Owner, Provenance, Record, RecordState, WriteDecision, WriteKind, decide_claim,
    decide_write, in_flight,
};

/// Returns the reply to a request, and what has to be written first.
#[must_use]
pub fn decide(request: &Request, it: &Situation<'_>) -> Decision {
    if it.now.store > it.not_after {
        return only(Reply::Late);
    }
    if *it.found == Found::Unreadable {
        return only(Reply::Unreadable);
    }
    match request {
        Request::Claim(claim) => it.claim(claim),
        Request::Renew {
            writer,
            lock_ttl,
            life,
        } => it.renew(writer, it.now.store.after(*lock_ttl), *life),
        Request::Complete {
            writer,
            life,
            response,
        } => it.complete(writer, *life, response),
        Request::Fail {
            writer,
            life,
            reason,
            error,
        } => it.fail(
            writer,
            *life,
            RecordState::Failed { reason: *reason },
            error,
        ),
        Request::Release { owner } => it.release(owner),
        Request::Probe { owner } => confirmed(if it.own(owner).is_some() {
            Reply::Applied
        } else {
            Reply::Stale
        }),
        Request::Outcome {
            writer,
            life,
            total,
            wait,
            tombstone,
        } => it
            .ended_upload(writer, *total)
            .unwrap_or_else(|| it.outcome(writer, *life, *total, *wait, tombstone)),
        Request::Part {
            writer,
            life,
            total,
            offset,
            bytes,
        } => it
            .ended_upload(writer, *total)
            .unwrap_or_else(|| it.part(writer, *life, *total, *offset, bytes)),
        Request::Download { owner, length, .. } => {
            let is_same = it
                .own(owner)
                .is_some_and(|head| head.response_length() == Some(*length));
            only(if is_same {
                Reply::Part(it.piece.to_vec())
            } else {
                Reply::Changed
            })
        }
        Request::Forget { shown } => it.fence(shown).map_or_else(only, |_| Decision {
            reply: Reply::Applied,
            change: Change::Remove,
        }),
        Request::Resolve {
            shown,
            owner,
            life,
            response,
            resolution,
        } => it.fence(shown).map_or_else(only, |head| {
            let mut head = it.with_state(
                head.clone(),
                RecordState::Completed {
                    response: response.len(),
                },
                *life,
            );
            head.record.owner = *owner;
            head.resolution = Some(Resolution {
                at: it.now.wall,
                ..resolution.clone()
            });
            put(Reply::Applied, head, Some(response.clone()))
        }),
    }
}

impl Situation<'_> {
    fn claim(&self, claim: &Claim) -> Decision {
        let now = self.now.store;
        let Some(head) = self.found.head() else {
            return self.take(claim, 1);
        };
        // Fingerprints of different versions can't be compared.
        if head.fingerprint_version != claim.fingerprint_version {
            return only(Reply::Unreadable);
        }
        let fingerprint = head.record.fingerprint;
        let request = || {
            if claim.reads_request_id {
                head.provenance.request.clone()
            } else {
                String::new()
            }
        };
        only(match decide_claim(Some(&head.record), &claim.terms, now) {
            // After an outage, an owner that is alive needs time to write.
            ClaimDecision::Take { .. } if claim.suspects_outage && !claim.grace.is_zero() => {
                head.in_flight(claim.grace, None, now)
            }
            ClaimDecision::Take { attempt } => return self.take(claim, attempt),
            ClaimDecision::Own { attempt } => return confirmed(Reply::Claimed { attempt }),
            ClaimDecision::InFlight { remaining, .. } => head.in_flight(remaining, None, now),
            ClaimDecision::Abandoned => Reply::Abandoned {
                fingerprint,
                request: request(),
            },
            ClaimDecision::Failed { reason } => Reply::Failed {
                fingerprint,
                reason,
                request: request(),
            },
            ClaimDecision::Completed => return self.replay(claim, head),
        })
    }

    fn take(&self, claim: &Claim, attempt: u32) -> Decision {
        let record = in_flight(&claim.terms, attempt, self.now.store);
        let head = self.new_head(record, claim.fingerprint_version, claim.provenance.clone());
        put(Reply::Claimed { attempt }, head, Some(Vec::new()))
    }

    fn replay(&self, claim: &Claim, head: &Head) -> Decision {
        let Record {
            fingerprint, owner, ..
        } = head.record;
        let length = head.response_length().unwrap_or_default();
        let reply = if length > claim.room.min(super::MAX_PIECE_BYTES) {
            Reply::Large {
                fingerprint,
                owner,
                length,
            }
        } else if self.piece.len() == length {
            Reply::Completed {
                fingerprint,
                response: self.piece.to_vec(),
            }
        } else {
            Reply::Unreadable
        };
        let Some(Upload { until, .. }) = head.upload else {
            return only(reply);
        };
        let grace = if claim.suspects_outage {
            claim.grace
        } else {
            Duration::ZERO
        };
        let left = if self.now.store < until {
            until.since(self.now.store)
        } else {
            grace
        };
        if !left.is_zero() {
            return only(head.in_flight(left, Some(self.parts.len()), self.now.store));
        }
        // The tombstone is a final answer, so a late owner must not take it back.
        put(
            reply,
            Head {
                upload: None,
                ..head.clone()
            },
            None,
        )
    }

    fn renew(&self, writer: &Writer, lease_until: Timestamp, life: Duration) -> Decision {
        if let Some((head, upload)) = self.uploading(writer) {
            let upload = Some(Upload {
                until: upload.until.max(lease_until),
                ..upload
            });
            return put(
                Reply::Applied,
                Head {
                    upload,
                    ..head.clone()
                },
                None,
            );
        }
        self.write(
            writer,
            WriteKind::Renew,
            RecordState::InFlight { lease_until },
            life,
            &[],
        )
    }

    fn complete(&self, writer: &Writer, life: Duration, response: &[u8]) -> Decision {
        let state = RecordState::Completed {
            response: response.len(),
        };
        match self.uploading(writer) {
            Some((head, _)) => put(
                Reply::Applied,
                self.with_state(head.clone(), state, life),
                Some(response.to_vec()),
            ),
            None => self.write(writer, WriteKind::Complete, state, life, response),
        }
    }

    fn fail(
        &self,
        writer: &Writer,
        life: Duration,
        state: RecordState<usize>,
        error: &str,
    ) -> Decision {
        match self.uploading(writer) {
            // The owner has given its response up. The outcome that it has stored says more than this failure.
            Some((head, _)) => put(
                Reply::Applied,
                Head {
                    upload: None,
                    ..head.clone()
                },
                None,
            ),
            None => {
                let mut decision = self.write(writer, WriteKind::Fail, state, life, &[]);
                if let Change::Put { head, .. } = &mut decision.change {
                    error.clone_into(&mut head.error);
                }
                decision
            }
        }
    }

    fn write(
        &self,
        writer: &Writer,
        kind: WriteKind,
        state: RecordState<usize>,
        life: Duration,
        response: &[u8],
    ) -> Decision {
        match self.decide_write(&writer.owner, kind) {
            WriteDecision::Apply => put(
                Reply::Applied,
                self.written(writer, state, life),
                Some(response.to_vec()),
            ),
            WriteDecision::AlreadyApplied => confirmed(Reply::Applied),
            WriteDecision::Stale => only(Reply::Stale),
        }
    }

    fn release(&self, owner: &Owner) -> Decision {
        match (
            self.decide_write(owner, WriteKind::Release),
            self.found.head(),
        ) {
            // An earlier attempt may have run: the next one has to know, so its record stays, without a lease.
            (WriteDecision::Apply, Some(head)) if head.record.attempt > 1 => {
                let mut head = head.clone();
                head.record.state = RecordState::InFlight {
                    lease_until: self.now.store,
                };
                put(Reply::Applied, head, None)
            }
            (WriteDecision::Apply, _) => Decision {
                reply: Reply::Applied,
                change: Change::Remove,
            },
            // The claim that is given back may still be on its way.
            (WriteDecision::AlreadyApplied, _) => confirmed(Reply::Applied),
            (WriteDecision::Stale, _) => confirmed(Reply::Stale),
        }
    }

    /// The decision on a step of an upload, if the record takes no more of them.
    fn ended_upload(&self, writer: &Writer, total: usize) -> Option<Decision> {
        match self.decide_write(&writer.owner, WriteKind::Complete) {
            WriteDecision::Stale => Some(only(Reply::Stale)),
            WriteDecision::AlreadyApplied if self.uploading(writer).is_none() => {
                let is_whole = self.found.head()?.response_length() >= Some(total);
                Some(confirmed(if is_whole {
                    Reply::Applied
                } else {
                    Reply::Tombstone
                }))
            }
            WriteDecision::AlreadyApplied | WriteDecision::Apply => None,
        }
    }

    fn outcome(
        &self,
        writer: &Writer,
        life: Duration,
        total: usize,
        wait: Duration,
        tombstone: &[u8],
    ) -> Decision {
        let promised = self.found.head().and_then(|head| match head.record.state {
            RecordState::InFlight { lease_until } => Some(lease_until),
            RecordState::Completed { .. } | RecordState::Failed { .. } => {
                head.upload.map(|upload| upload.until)
            }
        });
        let upload = Some(Upload {
            until: self.now.store.after(wait).max(promised.unwrap_or_default()),
            total,
        });
        // The parts of another length are of a response that the owner has given up.
        match self
            .uploading(writer)
            .filter(|(_, begun)| begun.total == total)
        {
            Some((head, _)) => {
                let head = self.with_state(head.clone(), head.record.state.clone(), life);
                put(
                    Reply::Received(self.parts.len()),
                    Head { upload, ..head },
                    None,
                )
            }
            None => {
                let head = self.written(
                    writer,
                    RecordState::Completed {
                        response: tombstone.len(),
                    },
                    life,
                );
                put(
                    Reply::Received(0),
                    Head { upload, ..head },
                    Some(tombstone.to_vec()),
                )
            }
        }
    }

    fn part(
        &self,
        writer: &Writer,
        life: Duration,
        total: usize,
        offset: usize,
        bytes: &[u8],
    ) -> Decision {
        let Some((head, _)) = self
            .uploading(writer)
            .filter(|(_, begun)| begun.total == total)
        else {
            return only(Reply::NoOutcome);
        };
        // A repeated part, or one whose predecessors are lost.
        if offset != self.parts.len() {
            return only(Reply::Received(self.parts.len()));
        }
        let received = offset.saturating_add(bytes.len());
        if received < total {
            return Decision {
                reply: Reply::Received(received),
                change: Change::KeepPart,
            };
        }
        let head = self.with_state(
            head.clone(),
            RecordState::Completed { response: received },
            life,
        );
        put(Reply::Applied, head, Some([self.parts, bytes].concat()))
    }

    /// The record, if it is still the one on which an operator has decided.
    fn fence(&self, shown: &Shown) -> Result<&Head, Reply> {
        let head = self.found.head().ok_or(Reply::Gone)?;
        if (head.state_word(), head.record.owner, head.record.attempt)
            != (shown.state, shown.owner, shown.attempt)
        {
            return Err(Reply::Changed);
        }
        let is_alive = matches!(head.record.state, RecordState::InFlight { lease_until } if self.now.store < lease_until);
        if is_alive && !shown.any_lease {
            Err(Reply::Alive)
        } else {
            Ok(head)
        }
    }

    fn decide_write(&self, owner: &Owner, kind: WriteKind) -> WriteDecision {
        decide_write(
            self.found.head().map(|head| &head.record),
            owner,
            kind,
            self.now.store,
        )
    }

    fn own(&self, owner: &Owner) -> Option<&Head> {
        self.found.head().filter(|head| head.record.owner == *owner)
    }

    fn uploading(&self, writer: &Writer) -> Option<(&Head, Upload)> {
        self.own(&writer.owner)
            .and_then(|head| Some((head, head.upload?)))
    }

    /// The head after an owner's write. No retry has taken a lost record over: without a new one, the execution would run again.
    fn written(&self, writer: &Writer, state: RecordState<usize>, life: Duration) -> Head {
        if let Some(head) = self.found.head() {
            return self.with_state(head.clone(), state, life);
        }
        let (
            Writer {
                owner,
                fingerprint,
                attempt,
                ..
            },
            created,
        ) = (*writer, self.now.store);
        let record = Record {
            fingerprint,
            owner,
            attempt,
            created,
            expires: created.after(life),
            state,
        };
        self.new_head(record, writer.fingerprint_version, Provenance::default())
    }

    fn with_state(&self, mut head: Head, state: RecordState<usize>, life: Duration) -> Head {
        if let RecordState::Completed { .. } = state {
            (head.provenance.labels, head.error) = Default::default();
        }
        Head {
            record: Record {
                state,
                expires: self.now.store.after(life),
                ..head.record
            },
            upload: None,
            ..head
        }
    }

    const fn new_head(
        &self,
        record: Record<usize>,
        fingerprint_version: u8,
        provenance: Provenance,
    ) -> Head {
        Head {
            record,
            fingerprint_version,
            claimed_at: self.now.wall,
            provenance,
            error: String::new(),
            upload: None,
            resolution: None,
        }
    }
}

const fn only(reply: Reply) -> Decision {
    Decision {
        reply,
        change: Change::None,
    }
}

const fn confirmed(reply: Reply) -> Decision {
    Decision {
        reply,
        change: Change::Confirm,
    }
}

fn put(reply: Reply, head: Head, response: Option<Vec<u8>>) -> Decision {
    Decision {
        reply,
        change: Change::Put {
            head: Box::new(head),
            response,
        },
    }
}
