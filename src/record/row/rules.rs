//! Decides each request. Tests compare the replies with those of Redis.
//!
//! Nothing here writes. Each method of `Situation` returns a `Decision`, whose change the caller
//! writes before it sends the reply. A `Head` is a record without its response.
//!
//! A long response is uploaded: the record is first completed with a tombstone (a response without
//! its body), and retries wait while the parts arrive.

use std::time::Duration;

use super::{
    Change, Claim, Decision, Found, Head, Reply, Request, Resolution, Shown, Situation, Upload,
    Writer,
};
use crate::clock::Timestamp;
use crate::record::codec::status_of;
use crate::record::mark::{MarkDecision, MarkReply, MarkWrite, MarkedRecord};
use crate::record::{
    ClaimDecision, Owner, Provenance, Reason, Record, RecordState, WriteDecision, WriteKind,
    decide_claim, decide_write, in_flight,
};

/// Returns the reply to a request, and what has to be written first.
#[must_use]
pub fn decide(request: &Request, situation: &Situation<'_>) -> Decision {
    if situation.now.store > situation.not_after {
        return reply_only(Reply::Late);
    }
    let is_for_mark = matches!(request, Request::Mark(_));
    let is_readable = match situation.found {
        Found::Nothing => true,
        Found::Unreadable => false,
        Found::Head(_) => !is_for_mark,
        Found::Mark { .. } => is_for_mark,
    };
    if !is_readable {
        return reply_only(Reply::Unreadable);
    }

    match request {
        Request::Claim(claim) => situation.claim(claim),
        Request::Renew {
            writer,
            lock_ttl,
            life,
        } => situation.renew(writer, situation.now.store.after(*lock_ttl), *life),
        Request::Complete {
            writer,
            life,
            response,
        } => situation.complete(writer, *life, response),
        Request::Fail {
            writer,
            life,
            reason,
            error,
        } => situation.fail(writer, *life, *reason, error),
        Request::Release { owner } => situation.release(owner),
        Request::Probe { owner } => situation.probe(owner),
        Request::Outcome {
            writer,
            life,
            total,
            wait,
            tombstone,
        } => situation.begin_upload(writer, *life, *total, *wait, tombstone),
        Request::Part {
            writer,
            life,
            total,
            offset,
            bytes,
        } => situation.add_part(writer, *life, *total, *offset, bytes),
        Request::Download { owner, length, .. } => situation.download(owner, *length),
        Request::Mark(write) => situation.write_mark(write),
        Request::LookUp => situation.look_up(),
        Request::Forget { shown } => situation.forget(shown),
        Request::Resolve {
            shown,
            owner,
            life,
            response,
            resolution,
        } => situation.resolve(shown, owner, *life, response, resolution),
    }
}

impl Situation<'_> {
    /// Grants the claim if the key is free or may be taken over, and otherwise reports the state of
    /// its record.
    fn claim(&self, claim: &Claim) -> Decision {
        let now = self.now.store;
        let Some(head) = self.found.head() else {
            return self.grant(claim, 1);
        };
        // Fingerprints of different versions can't be compared.
        if head.fingerprint_version != claim.fingerprint_version {
            return reply_only(Reply::Unreadable);
        }

        let fingerprint = head.record.fingerprint;
        let request_id = head.provenance.request.as_str();

        match decide_claim(Some(&head.record), &claim.terms, now) {
            // After an outage, an owner that is alive needs time to write.
            ClaimDecision::Take { .. } if claim.suspects_outage && !claim.grace.is_zero() => {
                reply_only(head.in_flight_reply(claim.grace, None, now))
            }
            ClaimDecision::Take { attempt } => self.grant(claim, attempt),
            ClaimDecision::Own { attempt } => confirmed(Reply::Claimed { attempt }),
            ClaimDecision::InFlight { remaining, .. } => {
                reply_only(head.in_flight_reply(remaining, None, now))
            }
            ClaimDecision::Abandoned => reply_only(Reply::Abandoned {
                fingerprint,
                request: request_id.to_owned(),
            }),
            ClaimDecision::Failed { reason } => reply_only(Reply::Failed {
                fingerprint,
                reason,
                request: request_id.to_owned(),
            }),
            ClaimDecision::Completed => self.answer_completed(claim, head),
        }
    }

    /// Writes a new record in flight for this claim.
    fn grant(&self, claim: &Claim, attempt: u32) -> Decision {
        let record = in_flight(&claim.terms, attempt, self.now.store);
        let head = self.new_head(record, claim.fingerprint_version, claim.provenance.clone());
        put(Reply::Claimed { attempt }, head, Some(Vec::new()))
    }

    /// Answers a claim that found a completed record. While the response is still being uploaded,
    /// the claim is told to wait. After that time, the upload is cancelled and the tombstone stays.
    fn answer_completed(&self, claim: &Claim, head: &Head) -> Decision {
        let reply = self.completed_reply(claim, head);
        let Some(Upload { until, .. }) = head.upload else {
            return reply_only(reply);
        };

        let now = self.now.store;
        let remaining = if now < until {
            until.since(now)
        } else if claim.suspects_outage {
            claim.grace
        } else {
            Duration::ZERO
        };
        if !remaining.is_zero() {
            return reply_only(head.in_flight_reply(remaining, Some(self.parts.len()), now));
        }

        // The tombstone is a final answer, so a late owner must not take it back.
        put(reply, with_upload(head.clone(), None), None)
    }

    /// The reply that carries a completed record's response, or says that it has to be downloaded.
    /// `self.piece` holds all of a response that fits the reply, so another length means a damaged
    /// row.
    fn completed_reply(&self, claim: &Claim, head: &Head) -> Reply {
        let fingerprint = head.record.fingerprint;
        let length = head.response_length().unwrap_or_default();

        if length > claim.room_bytes.min(super::MAX_PIECE_BYTES) {
            Reply::Large {
                fingerprint,
                owner: head.record.owner,
                length,
            }
        } else if self.piece.len() == length {
            Reply::Completed {
                fingerprint,
                response: self.piece.to_vec(),
            }
        } else {
            Reply::Unreadable
        }
    }

    /// Extends the lease, or during an upload the time for which retries wait.
    fn renew(&self, writer: &Writer, lease_until: Timestamp, life: Duration) -> Decision {
        if let Some((head, mut upload)) = self.upload_of(writer) {
            upload.until = upload.until.max(lease_until);
            let head = with_upload(head.clone(), Some(upload));
            return put(Reply::Applied, head, None);
        }

        let state = RecordState::InFlight { lease_until };
        self.fenced_write(writer, WriteKind::Renew, state, life, &[])
    }

    /// Stores the whole response. It also replaces the tombstone of this owner's unfinished upload.
    fn complete(&self, writer: &Writer, life: Duration, response: &[u8]) -> Decision {
        let state = RecordState::Completed {
            response: response.len(),
        };
        if let Some((head, _)) = self.upload_of(writer) {
            let head = self.with_state(head.clone(), state, life);
            return put(Reply::Applied, head, Some(response.to_vec()));
        }

        self.fenced_write(writer, WriteKind::Complete, state, life, response)
    }

    /// Marks the record as failed, with the label `error`. During an upload, only cancels the
    /// upload.
    fn fail(&self, writer: &Writer, life: Duration, reason: Reason, error: &str) -> Decision {
        // The owner has given up the upload. Its tombstone stays, because that says more about the
        // outcome than this failure.
        if let Some((head, _)) = self.upload_of(writer) {
            return put(Reply::Applied, with_upload(head.clone(), None), None);
        }

        let state = RecordState::Failed { reason };
        let mut decision = self.fenced_write(writer, WriteKind::Fail, state, life, &[]);
        if let Change::Put { head, .. } = &mut decision.change {
            error.clone_into(&mut head.error);
        }
        decision
    }

    /// Gives the record this `state` and `response`, unless the write is stale or already applied.
    fn fenced_write(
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
                self.head_after_write(writer, state, life),
                Some(response.to_vec()),
            ),
            WriteDecision::AlreadyApplied => confirmed(Reply::Applied),
            WriteDecision::Stale => reply_only(Reply::Stale),
        }
    }

    /// Gives a claim back: deletes the record of a first attempt, and ends the lease of a later
    /// one.
    fn release(&self, owner: &Owner) -> Decision {
        match self.decide_write(owner, WriteKind::Release) {
            WriteDecision::Apply => {}
            // The claim that is given back may still be on its way.
            WriteDecision::AlreadyApplied => return confirmed(Reply::Applied),
            WriteDecision::Stale => return confirmed(Reply::Stale),
        }

        // An earlier attempt may have run: the next one has to know, so its record stays, without a
        // lease.
        if let Some(head) = self.found.head()
            && head.record.attempt > 1
        {
            let mut head = head.clone();
            head.record.state = RecordState::InFlight {
                lease_until: self.now.store,
            };
            return put(Reply::Applied, head, None);
        }

        Decision {
            reply: Reply::Applied,
            change: Change::Remove,
        }
    }

    /// Tells whether the record has this owner, once earlier writes have settled.
    fn probe(&self, owner: &Owner) -> Decision {
        match self.head_owned_by(owner) {
            Some(_) => confirmed(Reply::Applied),
            None => confirmed(Reply::Stale),
        }
    }

    /// Answers a step of an upload that is already over, because the writer is stale or the record
    /// has its final response or tombstone. Returns `None` if the upload may go on.
    ///
    /// `Stale` is answered at once. The other replies vouch for the row, so they wait until it is
    /// known to be on disk.
    fn answer_if_upload_ended(&self, writer: &Writer, total: usize) -> Option<Decision> {
        match self.decide_write(&writer.owner, WriteKind::Complete) {
            WriteDecision::Stale => Some(reply_only(Reply::Stale)),
            WriteDecision::AlreadyApplied if self.upload_of(writer).is_none() => {
                // A record without a response has the length `None`, which is less than any `Some`.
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

    /// Begins the upload of a response of `total` bytes: completes the record with `tombstone`, and
    /// has retries wait for at least `wait`. A repeated request resumes the upload.
    fn begin_upload(
        &self,
        writer: &Writer,
        life: Duration,
        total: usize,
        wait: Duration,
        tombstone: &[u8],
    ) -> Decision {
        if let Some(decision) = self.answer_if_upload_ended(writer, total) {
            return decision;
        }

        let promised = self.promised_until().unwrap_or_default();
        let until = self.now.store.after(wait).max(promised);
        let upload = Some(Upload { until, total });

        // The parts of another length are of a response that the owner has given up.
        if let Some((head, begun)) = self.upload_of(writer)
            && begun.total == total
        {
            let head = self.with_state(head.clone(), head.record.state.clone(), life);
            let reply = Reply::Received(self.parts.len());
            return put(reply, with_upload(head, upload), None);
        }

        let state = RecordState::Completed {
            response: tombstone.len(),
        };
        let head = with_upload(self.head_after_write(writer, state, life), upload);
        put(Reply::Received(0), head, Some(tombstone.to_vec()))
    }

    /// Until when retries have been told to wait: the end of the lease, or of the upload.
    fn promised_until(&self) -> Option<Timestamp> {
        let head = self.found.head()?;
        match head.record.state {
            RecordState::InFlight { lease_until } => Some(lease_until),
            RecordState::Completed { .. } | RecordState::Failed { .. } => {
                head.upload.map(|upload| upload.until)
            }
        }
    }

    /// Adds `bytes` to an upload if they begin where the parts so far end. The last part replaces
    /// the tombstone with the whole response.
    fn add_part(
        &self,
        writer: &Writer,
        life: Duration,
        total: usize,
        offset: usize,
        bytes: &[u8],
    ) -> Decision {
        if let Some(decision) = self.answer_if_upload_ended(writer, total) {
            return decision;
        }
        let head = match self.upload_of(writer) {
            Some((head, begun)) if begun.total == total => head,
            Some(_) | None => return reply_only(Reply::NoOutcome),
        };
        // A repeated part, or one whose predecessors are lost.
        if offset != self.parts.len() {
            return reply_only(Reply::Received(self.parts.len()));
        }

        let received = offset.saturating_add(bytes.len());
        if received < total {
            return Decision {
                reply: Reply::Received(received),
                change: Change::KeepPart,
            };
        }

        let state = RecordState::Completed { response: received };
        let head = self.with_state(head.clone(), state, life);
        put(Reply::Applied, head, Some([self.parts, bytes].concat()))
    }

    /// Returns the requested piece of the response, if the record still has this owner and length.
    fn download(&self, owner: &Owner, length: usize) -> Decision {
        let stored_length = self.head_owned_by(owner).and_then(Head::response_length);
        if stored_length == Some(length) {
            reply_only(Reply::Part(self.piece.to_vec()))
        } else {
            reply_only(Reply::Changed)
        }
    }

    fn write_mark(&self, write: &MarkWrite) -> Decision {
        let found = if let Found::Mark { mark, .. } = self.found {
            Some(*mark)
        } else {
            None
        };

        let change = match write.decide(found) {
            MarkDecision::Write { life } => Change::PutMark {
                mark: write.mark,
                expires: self.now.store.after(life),
            },
            MarkDecision::Delete => Change::Remove,
            MarkDecision::Answer(MarkReply::Applied) => Change::None,
            MarkDecision::Answer(MarkReply::Other(mark)) => {
                return reply_only(Reply::OtherMark(mark));
            }
        };
        Decision {
            reply: Reply::Applied,
            change,
        }
    }

    fn look_up(&self) -> Decision {
        let head = self.found.head();
        reply_only(Reply::Described(MarkedRecord::from_record(
            head.map(|head| &head.record),
            head.map_or("", |head| &head.provenance.request),
            |_| status_of(self.piece),
            self.now.store,
        )))
    }

    /// Deletes the record for an operator, if it is still as it was shown.
    fn forget(&self, shown: &Shown) -> Decision {
        match self.head_if_as_shown(shown) {
            Ok(_) => Decision {
                reply: Reply::Applied,
                change: Change::Remove,
            },
            Err(reply) => reply_only(reply),
        }
    }

    /// Completes the record with an operator's response, under a new owner.
    fn resolve(
        &self,
        shown: &Shown,
        owner: &Owner,
        life: Duration,
        response: &[u8],
        resolution: &Resolution,
    ) -> Decision {
        let head = match self.head_if_as_shown(shown) {
            Ok(head) => head,
            Err(reply) => return reply_only(reply),
        };

        let state = RecordState::Completed {
            response: response.len(),
        };
        let earlier_expiry = head.record.expires;
        let mut head = self.with_state(head.clone(), state, life);
        head.record.expires = head.record.expires.max(earlier_expiry);
        head.record.owner = *owner;
        head.resolution = Some(Resolution {
            at: self.now.wall,
            ..resolution.clone()
        });

        put(Reply::Applied, head, Some(response.to_vec()))
    }

    /// Returns the record if it is still as the operator saw it, and no live lease protects it.
    /// Otherwise returns the reply that refuses the change.
    fn head_if_as_shown(&self, shown: &Shown) -> Result<&Head, Reply> {
        let head = self.found.head().ok_or(Reply::Gone)?;
        let is_as_shown = head.state_word() == shown.state
            && head.record.owner == shown.owner
            && head.record.attempt == shown.attempt;
        if !is_as_shown {
            return Err(Reply::Changed);
        }

        if let RecordState::InFlight { lease_until } = head.record.state
            && self.now.store < lease_until
            && !shown.any_lease
        {
            return Err(Reply::Alive);
        }

        Ok(head)
    }

    fn decide_write(&self, owner: &Owner, kind: WriteKind) -> WriteDecision {
        decide_write(
            self.found.head().map(|head| &head.record),
            owner,
            kind,
            self.now.store,
        )
    }

    fn head_owned_by(&self, owner: &Owner) -> Option<&Head> {
        self.found.head().filter(|head| head.record.owner == *owner)
    }

    /// Returns the head and the upload, if `writer` owns the record and is uploading its response.
    fn upload_of(&self, writer: &Writer) -> Option<(&Head, Upload)> {
        let head = self.head_owned_by(&writer.owner)?;
        Some((head, head.upload?))
    }

    /// Returns the head as it is after an owner's write, and recreates it if the record was lost.
    ///
    /// No retry has taken a lost record over, so without a new one the execution would run again.
    fn head_after_write(&self, writer: &Writer, state: RecordState<usize>, life: Duration) -> Head {
        if let Some(head) = self.found.head() {
            return self.with_state(head.clone(), state, life);
        }

        let now = self.now.store;
        let record = Record {
            fingerprint: writer.fingerprint,
            owner: writer.owner,
            attempt: writer.attempt,
            created: now,
            expires: now.after(life),
            state,
        };
        self.new_head(record, writer.fingerprint_version, Provenance::default())
    }

    /// Moves `head` to `state`, restarts its `life` and ends any upload. A completed record loses
    /// its labels.
    fn with_state(&self, mut head: Head, state: RecordState<usize>, life: Duration) -> Head {
        if let RecordState::Completed { .. } = state {
            head.provenance.labels = String::new();
            head.error = String::new();
        }

        head.record.state = state;
        head.record.expires = self.now.store.after(life);
        head.upload = None;
        head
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

fn with_upload(head: Head, upload: Option<Upload>) -> Head {
    Head { upload, ..head }
}

const fn reply_only(reply: Reply) -> Decision {
    Decision {
        reply,
        change: Change::None,
    }
}

/// Replies once the row, as it is, is known to be on disk.
const fn confirmed(reply: Reply) -> Decision {
    Decision {
        reply,
        change: Change::Confirm,
    }
}

/// Replies once `head` is written. A `response` of `None` keeps the stored one.
fn put(reply: Reply, head: Head, response: Option<Vec<u8>>) -> Decision {
    Decision {
        reply,
        change: Change::Put {
            head: Box::new(head),
            response,
        },
    }
}
