//! Bucket primitives: load, modify, swap, and clear the slots of removed records.
//!
//! To swap is to write by compare-and-swap. A record's seat is its entry in the bucket together
//! with its body slot. A body is published once the bucket's entry refers to it. The imported
//! `Slot` is any value of shared data, not only a body slot.

use std::cmp::Reverse;

use sha2::{Digest as _, Sha256};

use super::body::{self, BodyMark};
use super::bucket::Bucket;
use super::entry::{BucketEntry, ResponseRef};
use super::geometry::{Geometry, Seed};
use super::{SharedDataStore, StoreEvents};
use crate::cas::{Cas, CasError, Seen, Slot};
use crate::clock::Timestamp;
use crate::config::WhenFull;
use crate::quota::share::{Caller, is_heavy};
use crate::record::codec::ResponseEncoder;
use crate::record::{Owner, Record, RecordState};
use crate::request::fingerprint::FINGERPRINT_VERSION;
use crate::request::key::StoreKey;
use crate::store::StoreError;

/// Where a key's record is: its bucket, and the tag (a part of the key) that finds it there.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordLocation {
    pub(super) bucket: u32,
    pub(super) tag: [u8; 16],
    pub(super) caller: Caller,
}

impl RecordLocation {
    /// Computes a key's bucket and tag.
    ///
    /// Store keys are hashes of what clients send, so a client could look for keys that share a
    /// bucket. The table's secret seed prevents that. Seed and key have fixed lengths, which makes
    /// a plain hash of both as good as an HMAC.
    fn for_key(key: &StoreKey, geometry: &Geometry, seed: &Seed) -> Self {
        let hash = Sha256::new()
            .chain_update(seed)
            .chain_update(key.bytes())
            .finalize();
        let hash = hash
            .first_chunk()
            .map_or(0, |bytes| u64::from_le_bytes(*bytes));

        Self {
            bucket: geometry.bucket_of(hash),
            tag: key.tag(),
            caller: key.caller(),
        }
    }
}

/// A bucket and the version it was read at.
#[derive(Debug)]
pub(super) struct LoadedBucket {
    pub(super) bucket: Bucket,
    pub(super) seen: Seen,
    /// Slots that may hold bytes which were never published, to be emptied once the bucket is
    /// swapped.
    pub(super) leftovers: Vec<u8>,
}

/// Where in its bucket a record is, or will be written: the index of its entry, and its body slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seat {
    /// The index of the record's entry.
    pub(super) at: usize,
    pub(super) slot: u8,
    /// The bytes reserved in the slot.
    pub(super) reserved_bytes: u32,
    /// The number of records evicted for it.
    evicted: u64,
}

impl<C: Cas> SharedDataStore<C> {
    pub(super) fn place_of(&self, key: &StoreKey) -> RecordLocation {
        RecordLocation::for_key(key, &self.geometry, &self.seed)
    }

    /// Inserts or replaces a record; `false` on a swap conflict.
    pub(super) fn put(
        &mut self,
        location: &RecordLocation,
        mut loaded: LoadedBucket,
        record: Record<ResponseRef>,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        self.drop_expired(location.bucket, &mut loaded, now);
        let seat = self.find_or_make_seat(location, &mut loaded.bucket, &record.owner)?;
        self.publish(location, loaded, &seat, record, now)
    }

    /// Removes a record; `false` on a swap conflict.
    pub(super) fn remove(
        &mut self,
        location: &RecordLocation,
        mut loaded: LoadedBucket,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        self.drop_expired(location.bucket, &mut loaded, now);
        if let Some((at, entry)) = loaded.bucket.find(&location.tag) {
            loaded.leftovers.push(entry.slot);
            loaded.bucket.remove(at);
        }

        self.swap_bucket(location.bucket, &mut loaded)
    }

    /// Returns the position of the key's entry, or else picks a free one, which may evict a record.
    pub(super) fn find_or_make_seat(
        &mut self,
        location: &RecordLocation,
        bucket: &mut Bucket,
        owner: &Owner,
    ) -> Result<Seat, StoreError> {
        // While a lost record is recreated, its owner is the tag of a placeholder entry: see
        // `reserve_for_draft`.
        let reserved = || {
            bucket
                .find(owner.bytes())
                .filter(|(_, entry)| entry.record.owner == *owner)
        };
        if let Some((at, entry)) = bucket.find(&location.tag).or_else(reserved) {
            return Ok(Seat {
                at,
                slot: entry.slot,
                reserved_bytes: entry.reserved_bytes,
                evicted: 0,
            });
        }

        let evicted = self.make_room(location, bucket)?;

        // Start at random, so that workers recreating a lost record rarely pick the same slot.
        let [start, ..] = *owner.bytes();
        let slot = bucket
            .free_slot(self.geometry.ways(), start)
            .ok_or(StoreError::Full)?;
        Ok(Seat {
            at: bucket.len(),
            slot,
            reserved_bytes: 0,
            evicted,
        })
    }

    /// Evicts a record if the bucket is full or the caller is over its share. Returns the number of
    /// evicted records.
    fn make_room(
        &mut self,
        location: &RecordLocation,
        bucket: &mut Bucket,
    ) -> Result<u64, StoreError> {
        // Seeded hashing makes each bucket a random sample, so it reflects a caller's share of the
        // table.
        let ways = u64::from(self.geometry.ways());
        let free_ways = ways.saturating_sub(bucket.len() as u64);
        let held_records = bucket.held_by(location.caller);
        let is_over_share = free_ways > 0 && location.caller.excess(held_records, free_ways) > 0;
        if free_ways > 0 && !is_over_share {
            return Ok(0);
        }

        let only_of = is_over_share.then_some(location.caller);
        let oldest = match self.when_full {
            WhenFull::EvictCompleted => oldest_completed(bucket, only_of),
            WhenFull::Reject => None,
        };
        let Some((at, entry)) = oldest else {
            return Err(if is_over_share && is_heavy(held_records, ways) {
                StoreError::OverShare
            } else {
                StoreError::Full
            });
        };

        self.clear_body(location.bucket, &entry);
        bucket.remove(at);
        Ok(1)
    }

    /// Writes the record's entry at its seat and swaps the bucket. Returns `false` on a swap
    /// conflict.
    ///
    /// A record in flight keeps the bytes that are reserved for its response. If the bucket's grant
    /// allows it, the reservation grows to the size of a typical response, which saves a write on
    /// completion.
    pub(super) fn publish(
        &mut self,
        location: &RecordLocation,
        mut loaded: LoadedBucket,
        seat: &Seat,
        record: Record<ResponseRef>,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let mut reserved_bytes = 0;
        if let RecordState::InFlight { lease_until } = record.state {
            self.remember_slot(&record.owner, seat.slot);

            // A released record stays in flight with a lease that has ended. No response will come
            // for it, so its reservation doesn't grow.
            let extra_bytes = if now < lease_until {
                self.typical_body_bytes.saturating_sub(seat.reserved_bytes)
            } else {
                0
            };
            let free_bytes =
                u64::from(loaded.bucket.granted).saturating_sub(loaded.bucket.held_bytes());
            reserved_bytes = if u64::from(extra_bytes) <= free_bytes {
                seat.reserved_bytes.saturating_add(extra_bytes)
            } else {
                seat.reserved_bytes
            };
        }

        let entry = BucketEntry {
            tag: location.tag,
            slot: seat.slot,
            fingerprint_version: FINGERPRINT_VERSION,
            caller: location.caller,
            reserved_bytes,
            record,
        };
        loaded.bucket.put(seat.at, &entry);
        self.swap_and_count_evictions(location.bucket, &mut loaded, seat)
    }

    /// Swaps a bucket and counts the records that were evicted for the seat. Returns `false` on a
    /// swap conflict.
    pub(super) fn swap_and_count_evictions(
        &mut self,
        index: u32,
        loaded: &mut LoadedBucket,
        seat: &Seat,
    ) -> Result<bool, StoreError> {
        let swapped = self.swap_bucket(index, loaded)?;
        if swapped {
            self.events.evictions = self.events.evictions.saturating_add(seat.evicted);
        }
        Ok(swapped)
    }

    /// Removes expired records from the loaded bucket, which the caller still has to swap.
    ///
    /// Published bodies are cleared at once. The slots of records in flight are cleared after the
    /// swap.
    pub(super) fn drop_expired(&mut self, index: u32, loaded: &mut LoadedBucket, now: Timestamp) {
        let mut from = 0;
        while let Some((at, entry)) = loaded.bucket.next_expired(from, now) {
            match entry.record.state {
                RecordState::InFlight { .. } => loaded.leftovers.push(entry.slot),
                RecordState::Completed { .. } | RecordState::Failed { .. } => {
                    self.clear_body(index, &entry)
                }
            }
            loaded.bucket.remove(at);
            from = at;
        }
    }

    /// Clears an entry's body from its slot.
    pub(super) fn clear_body(&mut self, bucket: u32, entry: &BucketEntry) {
        if let Some(mark) = entry.body_mark() {
            self.clear_slot(bucket, entry.slot, mark);
        }
    }

    /// Clears a slot if its body has this mark. On failure, entry removal or a sweep retries.
    pub(super) fn clear_slot(&mut self, bucket: u32, slot: u8, mark: BodyMark) {
        let name = self.names.slot(bucket, slot);
        if let Ok(Slot::Present {
            bytes,
            cas: version,
        }) = self.cas.load(name)
            && BodyMark::read(&bytes) == Some(mark)
        {
            let _ = self.cas.swap(name, Seen::Version(version), &[]);
        }
    }

    /// Clears an unpublished body written for this bucket version or an earlier one.
    ///
    /// No worker can publish it any more. An empty slot is rewritten too, so that a concurrent swap
    /// fails.
    fn clear_leftovers(&mut self, index: u32, slot: u8, bucket: &Bucket, version: u64) {
        let published = bucket
            .entries()
            .filter(|(_, entry)| entry.slot == slot)
            .find_map(|(_, entry)| entry.body_mark());

        let name = self.names.slot(index, slot);
        let Ok(found) = self.cas.load(name) else {
            return;
        };

        let is_leftover = BodyMark::read(found.bytes())
            .is_some_and(|mark| mark.generation <= version && Some(mark) != published);
        if found.bytes().is_empty() || is_leftover {
            let _ = self.cas.swap(name, found.seen(), &[]);
        }
    }

    /// Reads the response of a completed entry, or makes a tombstone if only its status was kept.
    /// Returns `None` if the entry's slot doesn't hold its body.
    pub(super) fn read_response(
        &mut self,
        location: &RecordLocation,
        entry: &BucketEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(mark) = entry.body_mark() else {
            return status_tombstone(entry).map(Some);
        };

        match load(&self.cas, self.names.slot(location.bucket, entry.slot))? {
            Slot::Present { bytes, .. } => Ok(body::take_response(bytes, &mark)),
            Slot::Absent | Slot::Emptied { .. } => Ok(None),
        }
    }

    pub(super) fn load_bucket(&mut self, index: u32) -> Result<LoadedBucket, StoreError> {
        let slot = load(&self.cas, self.names.bucket(index))?;
        let seen = slot.seen();
        let bucket = match slot {
            Slot::Absent => Bucket::unwritten(self.first_grant),
            // The table never empties a bucket: another program did, and its records are unknown.
            Slot::Emptied { .. } => return Err(StoreError::Unreadable),
            Slot::Present { bytes, .. } => Bucket::read(bytes, self.geometry.ways())?,
        };

        Ok(LoadedBucket {
            bucket,
            seen,
            leftovers: Vec::new(),
        })
    }

    /// Swaps a bucket and empties its leftovers; `false` on a swap conflict.
    pub(super) fn swap_bucket(
        &mut self,
        index: u32,
        loaded: &mut LoadedBucket,
    ) -> Result<bool, StoreError> {
        let version = loaded.bucket.next_version();
        let name = self.names.bucket(index);
        let value = loaded.bucket.encode_next_version();
        if !swap(&self.cas, name, loaded.seen, value, &mut self.events)? {
            return Ok(false);
        }

        for slot in std::mem::take(&mut loaded.leftovers) {
            self.clear_leftovers(index, slot, &loaded.bucket, version);
        }
        Ok(true)
    }
}

/// Looks up the key's entry, which may have expired. A live entry with another fingerprint version
/// is unreadable, because its fingerprint can't be compared.
pub(super) fn find(
    bucket: &Bucket,
    location: &RecordLocation,
    now: Timestamp,
) -> Result<Option<BucketEntry>, StoreError> {
    let Some((_, entry)) = bucket.find(&location.tag) else {
        return Ok(None);
    };

    if now < entry.record.expires && entry.fingerprint_version != FINGERPRINT_VERSION {
        return Err(StoreError::Unreadable);
    }
    Ok(Some(entry))
}

/// Picks the record to evict: the oldest completed one of `only_of`, or without it, of the caller
/// that holds the most records of the bucket.
fn oldest_completed(bucket: &Bucket, only_of: Option<Caller>) -> Option<(usize, BucketEntry)> {
    let completed = bucket
        .entries()
        .filter(|(_, entry)| match entry.record.state {
            RecordState::Completed { .. } => only_of.is_none_or(|caller| entry.caller == caller),
            RecordState::InFlight { .. } | RecordState::Failed { .. } => false,
        });

    let holders = bucket.count_by_caller();
    completed.min_by_key(|(_, entry)| {
        let records_of_caller = holders.get(&entry.caller.number());
        (Reverse(records_of_caller), entry.record.created)
    })
}

/// Encodes a tombstone, a response without its body, that has only the status of a completed entry.
pub(super) fn status_tombstone(entry: &BucketEntry) -> Result<Vec<u8>, StoreError> {
    let status = match &entry.record.state {
        RecordState::Completed { response } => response.status(),
        RecordState::InFlight { .. } | RecordState::Failed { .. } => {
            return Err(StoreError::Unreadable);
        }
    };
    ResponseEncoder::tombstone(status, []).ok_or(StoreError::Unreadable)
}

pub(super) fn load<C: Cas>(cas: &C, name: &str) -> Result<Slot, StoreError> {
    cas.load(name).map_err(|_| StoreError::Unavailable)
}

/// Writes `value` if the stored one is still the one that was `seen`. Returns `false` on a
/// conflict, and counts it.
pub(super) fn swap<C: Cas>(
    cas: &C,
    name: &str,
    seen: Seen,
    value: &[u8],
    events: &mut StoreEvents,
) -> Result<bool, StoreError> {
    match cas.swap(name, seen, value) {
        Ok(()) => Ok(true),
        Err(CasError::Conflict) => {
            events.contentions = events.contentions.saturating_add(1);
            Ok(false)
        }
        Err(CasError::Host) => Err(StoreError::Unavailable),
    }
}
