//! The records of one table, in shards: finds, writes, sweeps and samples them, and keeps the usage
//! in step.
//!
//! A shard is a hash table with a lock of its own. A bucket is an index into it, and has at most
//! one record. A sweep removes expired records.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::HashTable;
use idempotency::clock::Timestamp;
use idempotency::quota::share::Caller;
use idempotency::record::codec::EMPTY;
use idempotency::record::{Record, RecordState};
use idempotency::request::key::StoreKey;
use idempotency::response::replay::bare_tombstone_of;

use super::usage::{Limits, Resource, Shortfall, Usage};
use crate::lock;

/// Chosen so that a full shard's hash table is not half empty.
const RECORDS_PER_SHARD: u32 = 1_600;
/// The number of buckets that each new entry checks for expired records.
const BUCKETS_PER_SWEEP: usize = 8;
/// The buckets per eviction sample.
const BUCKETS_PER_SAMPLE: usize = 64;

/// A record whose response is encoded by [`idempotency::record::codec`].
pub type StoredRecord = Record<Arc<[u8]>>;

struct ShardEntry {
    /// `key` and `caller` are the parts of a `StoreKey` that must be kept. A whole one would make
    /// each allocation 16 bytes larger.
    key: [u8; 32],
    caller: u64,
    record: StoredRecord,
}

impl ShardEntry {
    const fn caller(&self) -> Caller {
        Caller::from_number(self.caller)
    }
}

/// A completed record that an eviction may take.
struct Candidate {
    caller: Caller,
    /// How much of the missing resource the record holds.
    amount: u64,
    created: Timestamp,
    bucket: usize,
}

pub struct Shard {
    entries: HashTable<Box<ShardEntry>>,
    /// The position at which the next search for removable records begins.
    next: usize,
    /// The second before which no record expires.
    first_expiry: u64,
}

pub struct Table {
    shards: Vec<Mutex<Shard>>,
    /// A secret seed prevents clients from searching for collisions.
    hasher: RandomState,
    records: Usage,
    bytes: Usage,
    /// A lower bound of all shards' `first_expiry`.
    first_expiry: AtomicU64,
}

impl Table {
    pub fn for_records(records: u32) -> Self {
        let shards = (records / RECORDS_PER_SHARD) as usize;
        let shard = || {
            Mutex::new(Shard {
                entries: HashTable::new(),
                next: 0,
                first_expiry: u64::MAX,
            })
        };

        Self {
            shards: std::iter::repeat_with(shard).take(shards.max(1)).collect(),
            hasher: RandomState::new(),
            records: Usage::default(),
            bytes: Usage::default(),
            first_expiry: AtomicU64::new(u64::MAX),
        }
    }

    /// Returns the record count and the total response bytes.
    pub fn usage(&self) -> (u64, u64) {
        (self.records.total(), self.bytes.total())
    }

    pub fn hash(&self, key: &StoreKey) -> u64 {
        self.hasher.hash_one(key.bytes())
    }

    #[allow(
        clippy::indexing_slicing,
        reason = "the remainder is below the number of shards"
    )]
    pub fn shard_at(&self, number: usize) -> &Mutex<Shard> {
        &self.shards[number % self.shards.len()]
    }

    /// Locks the shard chosen by the hash's middle bits. Its table uses the outer bits.
    pub fn lock_shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        lock(self.shard_at((hash >> 24) as usize))
    }

    /// Sweeps a few buckets, but only if a record may have expired, because each one that is read
    /// costs a cache miss.
    pub fn sweep_if_due(&self, shard: &mut Shard, now: Timestamp) {
        if shard.first_expiry <= now.as_millis().div_ceil(1_000) {
            self.sweep(shard, BUCKETS_PER_SWEEP, now);
        }
    }

    /// Removes expired records from the next buckets. Returns whether it found any.
    fn sweep(&self, shard: &mut Shard, max_buckets: usize, now: Timestamp) -> bool {
        let mut has_swept = false;
        for bucket in shard.next_buckets(max_buckets) {
            if let Some(entry) = shard.entries.get_bucket(bucket)
                && entry.record.expires <= now
            {
                self.remove(shard, bucket);
                has_swept = true;
            }
        }
        has_swept
    }

    /// Sweeps whole shards, and stops after the first that had expired records. Returns whether any
    /// were removed.
    pub fn sweep_until_freed(&self, now: Timestamp) -> bool {
        let second = now.as_millis() / 1_000;
        if self.first_expiry.load(Ordering::Relaxed) > second {
            return false;
        }

        // The loop rebuilds the bound from the shards. A worker that writes a record meanwhile
        // lowers it too.
        self.first_expiry.store(u64::MAX, Ordering::Relaxed);

        for shard in &self.shards {
            let mut shard = lock(shard);
            let mut has_swept = false;
            if shard.first_expiry <= second {
                has_swept = self.sweep(&mut shard, usize::MAX, now);
                let expiries = shard
                    .entries
                    .iter()
                    .map(|entry| expiry_second(&entry.record));
                shard.first_expiry = expiries.min().unwrap_or(u64::MAX);
            }

            if has_swept {
                // The remaining shards are unchecked, so the next call must not return early.
                self.first_expiry.fetch_min(0, Ordering::Relaxed);
                return true;
            }
            self.first_expiry
                .fetch_min(shard.first_expiry, Ordering::Relaxed);
        }

        false
    }

    /// Inserts or replaces a record, if the limits and its caller's share allow it.
    pub fn put(
        &self,
        shard: &mut Shard,
        hash: u64,
        key: StoreKey,
        record: StoredRecord,
        limits: Limits,
    ) -> Result<(), Shortfall> {
        let found = shard
            .entries
            .find_mut(hash, |entry| entry.key == *key.bytes());
        let bytes_before = found
            .as_ref()
            .map_or(0, |entry| response_bytes(&entry.record));
        let bytes_after = response_bytes(&record);
        // A record stays charged to its first caller, since that of an adopted write may be
        // unknown. If both are the same, use the key's: only that value knows the caller's share.
        let caller = match &found {
            Some(entry) if entry.caller() != key.caller() => entry.caller(),
            Some(_) | None => key.caller(),
        };

        let is_new = found.is_none();
        let extra_bytes = bytes_after.saturating_sub(bytes_before);
        self.reserve(caller, is_new, extra_bytes, limits)?;
        self.bytes
            .give_back(caller, bytes_before.saturating_sub(bytes_after));

        let expiry = expiry_second(&record);
        match found {
            Some(entry) => entry.record = record,
            None => {
                let entry = Box::new(ShardEntry {
                    key: *key.bytes(),
                    caller: caller.number(),
                    record,
                });
                shard.entries.insert_unique(hash, entry, |entry| {
                    self.hash(&StoreKey::from_bytes(entry.key))
                });
            }
        }

        shard.first_expiry = shard.first_expiry.min(expiry);
        if expiry < self.first_expiry.load(Ordering::Relaxed) {
            self.first_expiry.fetch_min(expiry, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Charges `caller` for a record if it is new, and for `extra_bytes`: for both or for neither.
    fn reserve(
        &self,
        caller: Caller,
        is_new: bool,
        extra_bytes: u64,
        limits: Limits,
    ) -> Result<(), Shortfall> {
        if is_new {
            self.records
                .reserve(Resource::Record, caller, 1, limits.records)?;
        }
        if extra_bytes == 0 {
            return Ok(());
        }

        let reserved = self
            .bytes
            .reserve(Resource::Bytes, caller, extra_bytes, limits.bytes);
        if reserved.is_err() && is_new {
            self.records.give_back(caller, 1);
        }
        reserved
    }

    pub fn remove_key(&self, shard: &mut Shard, hash: u64, key: &StoreKey) {
        if let Some(bucket) = shard.bucket_of(hash, key) {
            self.remove(shard, bucket);
        }
    }

    pub fn remove(&self, shard: &mut Shard, bucket: usize) {
        let Ok(found) = shard.entries.get_bucket_entry(bucket) else {
            return;
        };

        let (entry, _) = found.remove();
        self.records.give_back(entry.caller(), 1);
        self.bytes
            .give_back(entry.caller(), response_bytes(&entry.record));
    }

    /// Reduces a completed record's response to its status. The record stays, so that its key is
    /// not run again.
    pub fn drop_response(&self, shard: &mut Shard, bucket: usize) {
        let Some(entry) = shard.entries.get_bucket_mut(bucket) else {
            return;
        };
        self.bytes
            .give_back(entry.caller(), response_bytes(&entry.record));
        if let RecordState::Completed { response } = &mut entry.record.state {
            *response = bare_tombstone_of(response).unwrap_or_default().into();
        }
    }
}

impl Shard {
    fn bucket_of(&self, hash: u64, key: &StoreKey) -> Option<usize> {
        self.entries
            .find_bucket_index(hash, |entry| entry.key == *key.bytes())
    }

    pub fn find(&self, hash: u64, key: &StoreKey) -> Option<&StoredRecord> {
        self.entries
            .find(hash, |entry| entry.key == *key.bytes())
            .map(|entry| &entry.record)
    }

    /// Returns the next `max_buckets` buckets, each at most once, and moves the cursor past them.
    fn next_buckets(&mut self, max_buckets: usize) -> impl Iterator<Item = usize> + use<> {
        let first = self.next;
        let buckets = self.entries.num_buckets();
        self.next = first.wrapping_add(max_buckets);

        (0..max_buckets.min(buckets))
            .filter_map(move |step| first.wrapping_add(step).checked_rem(buckets))
    }

    /// Picks a record to evict from a sample of buckets, and returns its bucket. It is the oldest
    /// completed one of the caller in `shortfall`, or else of the caller that holds the most of the
    /// sample.
    pub fn pick_for_eviction(&mut self, shortfall: &Shortfall) -> Option<usize> {
        let mut candidates: Vec<_> = self
            .next_buckets(BUCKETS_PER_SAMPLE)
            .filter_map(|bucket| self.candidate(bucket, shortfall))
            .collect();
        candidates.sort_unstable_by_key(|candidate| (candidate.caller.number(), candidate.created));

        // The caller that holds the most comes first, then the oldest record.
        let (_, _, bucket) = candidates
            .chunk_by(|left, right| left.caller == right.caller)
            .filter_map(|of_caller| {
                let held: u64 = of_caller.iter().map(|candidate| candidate.amount).sum();
                let oldest = of_caller.first()?;
                Some((Reverse(held), oldest.created, oldest.bucket))
            })
            .min()?;
        Some(bucket)
    }

    /// Returns the record in `bucket`, if evicting it would reduce the `shortfall`.
    fn candidate(&self, bucket: usize, shortfall: &Shortfall) -> Option<Candidate> {
        let entry = self.entries.get_bucket(bucket)?;
        let response = response_of(&entry.record)?;
        let amount = match shortfall.resource {
            Resource::Record => 1,
            Resource::Bytes => charged_bytes(response),
        };

        let caller = entry.caller();
        if amount == 0 || shortfall.evict_from.is_some_and(|wanted| wanted != caller) {
            return None;
        }

        Some(Candidate {
            caller,
            amount,
            created: entry.record.created,
            bucket,
        })
    }
}

pub const fn response_of(record: &StoredRecord) -> Option<&Arc<[u8]>> {
    match &record.state {
        RecordState::Completed { response } => Some(response),
        RecordState::InFlight { .. } | RecordState::Failed { .. } => None,
    }
}

/// Returns the bytes of a response that count against the budget. The size of an empty response is
/// part of each record's fixed cost, so a bare status always fits.
pub const fn charged_bytes(response: &[u8]) -> u64 {
    response.len().saturating_sub(EMPTY) as u64
}

fn response_bytes(record: &StoredRecord) -> u64 {
    response_of(record).map_or(0, |response| charged_bytes(response))
}

/// The expiry time in seconds, rounded up.
const fn expiry_second(record: &StoredRecord) -> u64 {
    record.expires.as_millis().div_ceil(1_000)
}
