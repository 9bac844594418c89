//! Completes a record: writes the response to its slot, then updates the entry.
//!
//! A draft is the value that is to be written to the slot. It is published once the bucket's entry
//! refers to it. A seat is a record's entry and slot, and a grant is the bytes that a bucket's
//! slots may hold. A tombstone is a response without its body.

use std::time::Duration;

use super::body::{BodyDraft, BodyMark};
use super::entry::{BucketEntry, ResponseRef};
use super::table::{LoadedBucket, RecordLocation, Seat, find, load, swap};
use super::{MAX_TRIES, SharedDataStore};
use crate::cas::{Cas, Seen};
use crate::clock::Timestamp;
use crate::config::WhenFull;
use crate::record::codec::{ResponseEncoder, StoredResponse};
use crate::record::compression::inflated;
use crate::record::{Record, RecordState, WriteDecision, WriteKind, decide_write};
use crate::request::fingerprint::FINGERPRINT_VERSION;
use crate::response::replay::tombstone_fields;
use crate::store::transition::completed;
use crate::store::{ClaimRef, StoreError, WriteReply};

/// The maximum encoded size of a tombstone.
const MAX_TOMBSTONE_BYTES: usize = 2_048;
/// How long an entry is reserved for recreating a record, which takes microseconds.
const SEAT_TTL: Duration = Duration::from_secs(10);

/// The arguments of a completion.
struct Completion<'a> {
    location: RecordLocation,
    claim: &'a ClaimRef,
    decoded: StoredResponse<'a>,
    record_ttl: Duration,
    now: Timestamp,
}

/// The progress of storing a response.
#[derive(Debug)]
struct Progress {
    /// The slot value; `None` stores only the status.
    draft: Option<BodyDraft>,
    /// A written but unpublished slot.
    written: Option<WrittenBody>,
    /// The last measure taken to make the response fit.
    tried: Measure,
}

#[derive(Debug, Clone, Copy)]
struct WrittenBody {
    slot: u8,
    mark: BodyMark,
}

/// The measures that make a response fit, in the order in which they are taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    Nothing,
    Sweep,
    Eviction,
    /// The response is kept without its body.
    Tombstone,
    /// Only its status is kept.
    Status,
}

/// Returns an entry that reserves space for a lost record. It is tagged with the record's owner, so
/// claims can't find it.
fn placeholder_entry(completion: &Completion<'_>, seat: &Seat, reserved_bytes: u32) -> BucketEntry {
    let Completion {
        location,
        claim,
        now,
        ..
    } = *completion;

    BucketEntry {
        tag: *claim.owner.bytes(),
        slot: seat.slot,
        fingerprint_version: FINGERPRINT_VERSION,
        caller: location.caller,
        reserved_bytes,
        record: Record {
            fingerprint: claim.fingerprint,
            owner: claim.owner,
            attempt: claim.attempt,
            created: now,
            expires: now.after(SEAT_TTL),
            state: RecordState::InFlight { lease_until: now },
        },
    }
}

impl<C: Cas> SharedDataStore<C> {
    /// Stores a response and marks its record as completed. A response that doesn't fit is kept as
    /// a tombstone, or as its status alone.
    pub(super) fn complete(
        &mut self,
        claim: &ClaimRef,
        response: &[u8],
        record_ttl: Duration,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let response: &[u8] = &inflated(response).map_err(|_| StoreError::Unreadable)?;
        let decoded = StoredResponse::decode(response).map_err(|_| StoreError::Unreadable)?;
        let location = self.place_of(&claim.key);

        let has_only_status =
            decoded.body.is_none() && decoded.headers.is_empty() && decoded.origin.is_none();
        let draft = if has_only_status {
            None
        } else {
            BodyDraft::new(location.tag, claim.owner, response)
        };
        if let Some(draft) = &draft {
            // The typical size is a maximum that decays by 1/64 with each response, because
            // reserving too much is cheaper than another write.
            self.typical_body_bytes = draft
                .size()
                .max(self.typical_body_bytes - self.typical_body_bytes / 64);
        }

        let mut progress = Progress {
            draft,
            written: None,
            tried: Measure::Nothing,
        };
        let completion = Completion {
            location,
            claim,
            decoded,
            record_ttl,
            now,
        };
        let outcome = self.try_complete(&completion, &mut progress);

        // Clear a body that was written but never published.
        if let Some(WrittenBody { slot, mark }) = progress.written {
            self.clear_slot(location.bucket, slot, mark);
        }
        outcome
    }

    /// Writes the draft to the record's slot and publishes the completed entry. Starts over after
    /// each conflict, and after each step that makes room.
    ///
    /// A slot that was written but not published is left in `progress`, for the caller to clear.
    fn try_complete(
        &mut self,
        completion: &Completion<'_>,
        progress: &mut Progress,
    ) -> Result<WriteReply, StoreError> {
        let Completion {
            location,
            claim,
            record_ttl,
            now,
            ..
        } = completion;

        for _ in 0..MAX_TRIES {
            // Read the slot before checking ownership in the bucket: see the parent module.
            let slot = self.remembered_slot(&claim.owner);
            let seen = match &progress.draft {
                Some(_) => load(&self.cas, self.names.slot(location.bucket, slot))?.seen(),
                None => Seen::Absent,
            };

            let mut loaded = self.load_bucket(location.bucket)?;
            let found = find(&loaded.bucket, location, *now)?;
            let record = found.as_ref().map(|entry| &entry.record);
            match decide_write(record, &claim.owner, WriteKind::Complete, *now) {
                WriteDecision::Apply => {}
                WriteDecision::AlreadyApplied => {
                    // Don't clear the published body.
                    let published = found.as_ref().and_then(BucketEntry::body_mark);
                    progress
                        .written
                        .take_if(|body| Some(body.mark) == published);
                    return Ok(WriteReply::Applied);
                }
                WriteDecision::Stale => return Ok(WriteReply::Stale),
            }

            self.drop_expired(location.bucket, &mut loaded, *now);
            let seat = self.find_or_make_seat(location, &mut loaded.bucket, &claim.owner)?;

            let kept = if let Some(draft) = &mut progress.draft {
                if seat.reserved_bytes < draft.size() {
                    self.reserve_for_draft(completion, loaded, &seat, progress)?;
                    continue;
                }
                // The remembered slot was wrong, and the right one must be read before the bucket.
                if seat.slot != slot {
                    self.remember_slot(&claim.owner, seat.slot);
                    continue;
                }

                let written = &mut progress.written;
                match self.write_draft(completion, &mut loaded, slot, seen, draft, written)? {
                    Some(kept) => kept,
                    None => continue,
                }
            } else {
                // An earlier attempt may have left bytes there.
                loaded.leftovers.push(seat.slot);
                ResponseRef::Status(completion.decoded.status)
            };

            let record = found.map(|entry| entry.record);
            let record = completed(record, claim, kept, *record_ttl, *now);
            if !self.publish(location, loaded, &seat, record, *now)? {
                continue;
            }

            progress.written = None;
            if progress.tried < Measure::Tombstone {
                return Ok(WriteReply::Applied);
            }
            self.events.tombstones = self.events.tombstones.saturating_add(1);
            return Ok(WriteReply::AppliedAsTombstone);
        }

        Err(StoreError::Unavailable)
    }

    /// Writes the draft to `slot`, notes that in `written`, and clears the slot of an earlier try.
    /// Returns `None` if the slot has changed since it was `seen`.
    fn write_draft(
        &mut self,
        completion: &Completion<'_>,
        loaded: &mut LoadedBucket,
        slot: u8,
        seen: Seen,
        draft: &mut BodyDraft,
        written: &mut Option<WrittenBody>,
    ) -> Result<Option<ResponseRef>, StoreError> {
        let bucket = completion.location.bucket;
        let generation = loaded.bucket.next_version();
        let (value, mark) = draft.stamp(generation);
        let name = self.names.slot(bucket, slot);
        if !swap(&self.cas, name, seen, value, &mut self.events)? {
            return Ok(None);
        }

        if let Some(earlier) = written.replace(WrittenBody { slot, mark })
            && earlier.slot != slot
        {
            self.clear_slot(bucket, earlier.slot, earlier.mark);
        }

        Ok(Some(ResponseRef::Body {
            status: completion.decoded.status,
            generation,
            length: mark.length,
            checksum: mark.checksum,
        }))
    }

    /// Reserves space for the draft in the bucket, with a larger grant if needed. Failing that,
    /// frees space or shrinks the draft. The caller then retries.
    fn reserve_for_draft(
        &mut self,
        completion: &Completion<'_>,
        mut loaded: LoadedBucket,
        seat: &Seat,
        progress: &mut Progress,
    ) -> Result<(), StoreError> {
        let Completion { location, now, .. } = completion;
        let reserved_bytes = progress.draft.as_ref().map_or(0, BodyDraft::size);

        let entry = loaded
            .bucket
            .get(seat.at)
            .unwrap_or_else(|| placeholder_entry(completion, seat, reserved_bytes));
        loaded.bucket.put(
            seat.at,
            &BucketEntry {
                reserved_bytes,
                ..entry
            },
        );

        let granted = if loaded.bucket.held_bytes() <= u64::from(loaded.bucket.granted) {
            Ok(())
        } else {
            self.request_grant(location, &mut loaded.bucket)
        };
        let Err(missing) = granted else {
            // A conflict needs no handling, since the caller reads the bucket again anyway.
            self.swap_and_count_evictions(location.bucket, &mut loaded, seat)?;
            return Ok(());
        };

        // The group is out of space. Each call takes the next measure: sweep, evict, shorten.
        let may_fit = u64::from(reserved_bytes) <= self.group_budget;
        if may_fit && progress.tried < Measure::Sweep && self.take_sweep_turn(location.bucket, *now)
        {
            progress.tried = Measure::Sweep;
            self.sweep(location.bucket, *now, None);
        } else if may_fit
            && progress.tried < Measure::Eviction
            && self.when_full == WhenFull::EvictCompleted
        {
            progress.tried = Measure::Eviction;
            self.sweep(location.bucket, *now, Some(missing));
        } else {
            progress.shorten(completion);
        }

        Ok(())
    }
}

impl Progress {
    /// Replaces the draft with a shorter tombstone, or else with none, which keeps only the status.
    fn shorten(&mut self, completion: &Completion<'_>) {
        let previous_bytes = self.draft.take().map_or(0, |draft| draft.size() as usize);
        if self.tried >= Measure::Tombstone {
            self.tried = Measure::Status;
            return;
        }

        self.tried = Measure::Tombstone;
        let fields: Vec<_> = tombstone_fields(&completion.decoded).collect();
        if !fields.is_empty()
            && let Some(bytes) = ResponseEncoder::tombstone(completion.decoded.status, fields)
            && bytes.len() <= MAX_TOMBSTONE_BYTES
        {
            let draft = BodyDraft::new(completion.location.tag, completion.claim.owner, &bytes);
            self.draft = draft.filter(|draft| (draft.size() as usize) < previous_bytes);
        }
    }
}
