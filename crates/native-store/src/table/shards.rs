//! The records of one table, in shards: finds, writes, sweeps and samples them, and keeps the usage in step.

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
use idempotency::response::replay::status_of;

use super::usage::{Limits, Room, Shortfall, Sum};
use crate::lock;

/// Chosen so that a full shard's hash table is not half empty.
const RECORDS_PER_SHARD: u32 = 1_600;
/// The buckets per eviction sample.
const SAMPLE: usize = 64;

/// A record whose response is encoded by [`idempotency::record::codec`].
pub type Kept = Record<Arc<[u8]>>;

struct Entry {
    /// The parts of a [`StoreKey`] that must be kept. The whole would take 16 bytes more of the allocator.
    key: [u8; 32],
    caller: u64,
    record: Kept,
}

impl Entry {
    const fn caller(&self) -> Caller {
        Caller::from_number(self.caller)
    }
}

pub struct Shard {
    entries: HashTable<Box<Entry>>,
    /// The position at which the next search for removable records begins.
    next: usize,
    /// The second before which no record expires.
    pub first_end: u64,
}

pub struct Table {
    shards: Vec<Mutex<Shard>>,
    /// A secret seed prevents clients from searching for collisions.
    hasher: RandomState,
    records: Sum,
    bytes: Sum,
    /// A lower bound of all shards' `first_end`.
    first_end: AtomicU64,
}

impl Table {
    pub fn for_records(records: u32) -> Self {
        let shards = (records / RECORDS_PER_SHARD) as usize;
        let shard = || {
            Mutex::new(Shard {
                entries: HashTable::new(),
                next: 0,
                first_end: u64::MAX,
            })
        };
        Self {
            shards: std::iter::repeat_with(shard).take(shards.max(1)).collect(),
            hasher: RandomState::new(),
            records: Sum::default(),
            bytes: Sum::default(),
            first_end: AtomicU64::new(u64::MAX),
        }
    }

    /// Returns the record count and the total response bytes.
    pub fn usage(&self) -> (u64, u64) {
        (self.records.whole(), self.bytes.whole())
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
    pub fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        lock(self.shard_at((hash >> 24) as usize))
    }

    /// Removes expired records from the next buckets. Returns whether it found any.
    pub fn sweep(&self, shard: &mut Shard, places: usize, now: Timestamp) -> bool {
        let mut has_swept = false;
        for place in shard.next_places(places) {
            if shard
                .entries
                .get_bucket(place)
                .is_some_and(|entry| entry.record.expires <= now)
            {
                self.remove(shard, place);
                has_swept = true;
            }
        }
        has_swept
    }

    /// Sweeps the shards until one yields expired records.
    pub fn sweep_all(&self, now: Timestamp) -> bool {
        let second = now.as_millis() / 1_000;
        if self.first_end.load(Ordering::Relaxed) > second {
            return false;
        }
        // A worker that writes a record meanwhile lowers it again.
        self.first_end.store(u64::MAX, Ordering::Relaxed);
        self.shards.iter().any(|shard| {
            let mut shard = lock(shard);
            let has_swept = shard.first_end <= second && self.sweep(&mut shard, usize::MAX, now);
            if shard.first_end <= second {
                shard.first_end = shard
                    .entries
                    .iter()
                    .map(|entry| end_of(&entry.record))
                    .min()
                    .unwrap_or(u64::MAX);
            }
            self.first_end.fetch_min(
                if has_swept { 0 } else { shard.first_end },
                Ordering::Relaxed,
            );
            has_swept
        })
    }

    pub fn put(
        &self,
        shard: &mut Shard,
        hash: u64,
        key: StoreKey,
        record: Kept,
        limits: Limits,
    ) -> Result<(), Shortfall> {
        let found = shard
            .entries
            .find_mut(hash, |entry| entry.key == *key.bytes());
        let before = found.as_ref().map_or(0, |entry| size_of(&entry.record));
        // Only the caller of an operation knows its share. That of an adopted write may be unknown.
        let stored = found.as_ref().map(|entry| entry.caller());
        let caller = stored
            .filter(|stored| *stored != key.caller())
            .unwrap_or(key.caller());
        let after = size_of(&record);
        let shortfall = |room| move |(of, error)| Shortfall { room, of, error };
        if found.is_none() {
            self.records
                .take(caller, 1, limits.records)
                .map_err(shortfall(Room::Place))?;
        }
        if after > before
            && let Err(why) = self.bytes.take(caller, after - before, limits.bytes)
        {
            if found.is_none() {
                self.records.give_back(caller, 1);
            }
            return Err(shortfall(Room::Bytes)(why));
        }
        self.bytes.give_back(caller, before.saturating_sub(after));
        let end = end_of(&record);
        match found {
            Some(entry) => entry.record = record,
            None => {
                let entry = Box::new(Entry {
                    key: *key.bytes(),
                    caller: caller.number(),
                    record,
                });
                shard.entries.insert_unique(hash, entry, |entry| {
                    self.hash(&StoreKey::from_bytes(entry.key))
                });
            }
        }
        shard.first_end = shard.first_end.min(end);
        if end < self.first_end.load(Ordering::Relaxed) {
            self.first_end.fetch_min(end, Ordering::Relaxed);
        }
        Ok(())
    }

    pub fn remove(&self, shard: &mut Shard, place: usize) {
        let Ok(found) = shard.entries.get_bucket_entry(place) else {
            return;
        };
        let (entry, _) = found.remove();
        self.records.give_back(entry.caller(), 1);
        self.bytes.give_back(entry.caller(), size_of(&entry.record));
    }

    /// The record stays, so that its key is not run again.
    pub fn drop_response(&self, shard: &mut Shard, place: usize) {
        let Some(entry) = shard.entries.get_bucket_mut(place) else {
            return;
        };
        self.bytes.give_back(entry.caller(), size_of(&entry.record));
        if let RecordState::Completed { response } = &mut entry.record.state {
            *response = status_of(response).unwrap_or_default().into();
        }
    }
}

impl Shard {
    pub fn place_of(&self, hash: u64, key: &StoreKey) -> Option<usize> {
        self.entries
            .find_bucket_index(hash, |entry| entry.key == *key.bytes())
    }

    pub fn find(&self, hash: u64, key: &StoreKey) -> Option<&Kept> {
        self.entries
            .find(hash, |entry| entry.key == *key.bytes())
            .map(|entry| &entry.record)
    }

    /// Advances the cursor over at most `most` distinct buckets.
    fn next_places(&mut self, most: usize) -> impl Iterator<Item = usize> + use<> {
        let (first, places) = (self.next, self.entries.num_buckets());
        self.next = first.wrapping_add(most);
        (0..most.min(places)).filter_map(move |step| first.wrapping_add(step).checked_rem(places))
    }

    /// Samples the oldest completed record of the caller in `shortfall`, or else of the largest caller.
    pub fn oldest(&mut self, shortfall: &Shortfall) -> Option<usize> {
        let places = self.next_places(SAMPLE);
        let looked_at = places.filter_map(|place| Some((place, self.entries.get_bucket(place)?)));
        let takes = |entry: &Entry| match (shortfall.room, response_of(&entry.record)) {
            (_, None) => 0,
            (Room::Place, Some(_)) => 1,
            (Room::Bytes, Some(response)) => size(response),
        };
        let mut found: Vec<_> = looked_at
            .map(|(place, entry)| (entry.caller(), takes(entry), entry.record.created, place))
            .filter(|(caller, takes, ..)| *takes > 0 && shortfall.of.is_none_or(|of| *caller == of))
            .collect();
        found.sort_unstable_by_key(|(caller, _, created, _)| (caller.number(), *created));
        let oldest_of_each = found
            .chunk_by(|(one, ..), (other, ..)| one == other)
            .filter_map(|own| {
                let held: u64 = own.iter().map(|(_, takes, ..)| takes).sum();
                own.first()
                    .map(|(_, _, created, place)| (Reverse(held), *created, *place))
            });
        oldest_of_each.min().map(|(.., place)| place)
    }
}

pub const fn response_of(record: &Kept) -> Option<&Arc<[u8]>> {
    match &record.state {
        RecordState::Completed { response } => Some(response),
        RecordState::InFlight { .. } | RecordState::Failed { .. } => None,
    }
}

/// The bytes that a response adds to its record.
pub const fn size(response: &[u8]) -> u64 {
    response.len().saturating_sub(EMPTY) as u64
}

fn size_of(record: &Kept) -> u64 {
    response_of(record).map_or(0, |response| size(response))
}

/// The expiry time in seconds, rounded up.
const fn end_of(record: &Kept) -> u64 {
    record.expires.as_millis().div_ceil(1_000)
}
