//! The embedded store: one table for each namespace, for all workers of the process.
//!
//! The table is sharded, with one lock per shard, and no operation holds two locks. It follows the rules of [`idempotency::record`].
//! Expired records are removed by later claims on their shard, or when space is needed.
//!
//! The table always fits `max_records` records, and their responses share the rest of `max_bytes`. [`idempotency::quota::share`] limits each
//! caller's use of both.

#[cfg(test)]
#[path = "../tests/support/table.rs"]
mod support;

use std::cmp::Reverse;
use std::collections::hash_map::{Entry as Account, RandomState};
use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::HashTable;
use idempotency::clock::Timestamp;
use idempotency::config::{LEAST_BYTES_PER_RECORD, SharedDataConfig, WhenFull};
use idempotency::quota::share::{Caller, is_heavy};
use idempotency::record::codec::EMPTY;
use idempotency::record::{
    ClaimDecision, Record, RecordState, WriteDecision, decide_claim, decide_write, in_flight,
};
use idempotency::request::key::StoreKey;
use idempotency::response::replay::{status_of, tombstone_of};
use idempotency::store::embedded::StoreEvents;
use idempotency::store::transition::{changed, completed};
use idempotency::store::{Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};

/// Chosen so that a full shard's hash table is not half empty.
const RECORDS_PER_SHARD: u32 = 1_600;
/// The number of buckets that each granted claim checks for expired records.
const SWEPT: usize = 8;
/// The maximum attempts to free space per operation.
const TRIES: usize = 1_024;
/// The buckets per eviction sample, and the number of samples.
const SAMPLE: usize = 64;
const SAMPLES: usize = 64;

static TABLES: Mutex<BTreeMap<String, Arc<Table>>> = Mutex::new(BTreeMap::new());

/// A record whose response is encoded by [`idempotency::record::codec`].
type Kept = Record<Arc<[u8]>>;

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

struct Shard {
    entries: HashTable<Box<Entry>>,
    /// The position at which the next search for removable records begins.
    next: usize,
    /// The second before which no record expires.
    first_end: u64,
}

struct Table {
    shards: Vec<Mutex<Shard>>,
    /// A secret seed prevents clients from searching for collisions.
    hasher: RandomState,
    records: Sum,
    bytes: Sum,
    /// A lower bound of all shards' `first_end`.
    first_end: AtomicU64,
}

/// The usage of a resource that all callers share.
#[derive(Default)]
struct Sum {
    whole: AtomicU64,
    callers: [Mutex<HashMap<Caller, u64>>; 16],
}

/// One worker's access to a table. The table outlives it.
pub struct TableStore {
    table: Arc<Table>,
    limits: Limits,
    when_full: WhenFull,
    /// The shard from which the next eviction takes a record.
    next: usize,
    events: StoreEvents,
}

#[derive(Clone, Copy)]
struct Limits {
    records: u64,
    /// The budget for responses.
    bytes: u64,
}

/// The resource that a record needs.
#[derive(Clone, Copy, PartialEq)]
enum Room {
    Place,
    Bytes,
}

/// Why a record is not written.
struct Lack {
    room: Room,
    /// The caller whose own records must be evicted.
    of: Option<Caller>,
    error: StoreError,
}

/// Ignores poisoning, because a panic leaves this module's data usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TableStore {
    /// Opens the namespace's table, and creates it if it is missing.
    pub fn open(namespace: &str, settings: &SharedDataConfig) -> Self {
        let table = Arc::clone(lock(&TABLES).entry(namespace.to_owned()).or_insert_with(|| {
            log::warn!("a table begins empty, as after each restart and each new module file: {namespace}");
            Arc::new(Table::for_records(settings.max_records))
        }));
        let records = u64::from(settings.max_records);
        let bytes = settings.max_bytes.saturating_sub(records.saturating_mul(LEAST_BYTES_PER_RECORD));
        let (limits, when_full) = (Limits { records, bytes }, settings.when_full);
        Self { table, limits, when_full, next: 0, events: StoreEvents::default() }
    }

    /// Frees space for a record, or returns why it cannot.
    fn make_room(&mut self, lack: &Lack, now: Timestamp) -> Result<(), StoreError> {
        if self.table.sweep_all(now) {
            return Ok(());
        }
        if self.when_full == WhenFull::Reject {
            return Err(lack.error);
        }
        for _ in 0..SAMPLES {
            self.next = self.next.wrapping_add(1);
            let mut shard = lock(self.table.shard_at(self.next));
            let Some(place) = shard.oldest(lack) else { continue };
            let count = match lack.room {
                Room::Place => {
                    self.table.remove(&mut shard, place);
                    &mut self.events.evictions
                }
                Room::Bytes => {
                    self.table.drop_response(&mut shard, place);
                    &mut self.events.evicted_bodies
                }
            };
            *count = count.saturating_add(1);
            return Ok(());
        }
        Err(lack.error)
    }

    /// Applies a fenced write. `change` builds the new record.
    fn change(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        now: Timestamp,
        change: impl Fn(Option<Kept>) -> Option<Kept>,
    ) -> Result<WriteReply, StoreError> {
        let (table, key) = (Arc::clone(&self.table), claim_ref.key);
        let hash = table.hash(&key);
        for _ in 0..TRIES {
            let mut shard = table.shard(hash);
            let found = shard.find(hash, &key);
            match decide_write(found, &claim_ref.owner, write.kind(), now) {
                WriteDecision::Apply => {}
                WriteDecision::AlreadyApplied => return Ok(WriteReply::Applied),
                WriteDecision::Stale => return Ok(WriteReply::Stale),
            }
            let Some(record) = change(found.cloned()) else {
                if let Some(place) = shard.place_of(hash, &key) {
                    table.remove(&mut shard, place);
                }
                return Ok(WriteReply::Applied);
            };
            let Err(lack) = table.put(&mut shard, hash, key, record, self.limits) else {
                return Ok(WriteReply::Applied);
            };
            drop(shard);
            self.make_room(&lack, now)?;
        }
        Err(StoreError::Full)
    }

    /// Stores a response. Returns `None` if it does not fit.
    fn complete(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        response: Arc<[u8]>,
        now: Timestamp,
    ) -> Option<WriteReply> {
        let Write::Complete { record_ttl, .. } = write else { return None };
        if size(&response) > self.limits.bytes {
            return None;
        }
        let change = |found| Some(completed(found, claim_ref, Arc::clone(&response), *record_ttl, now));
        self.change(claim_ref, write, now, change).ok()
    }
}

impl Store for TableStore {
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError> {
        let table = Arc::clone(&self.table);
        let hash = table.hash(&claim.key);
        for _ in 0..TRIES {
            let mut shard = table.shard(hash);
            let found = shard.find(hash, &claim.key);
            let fingerprint = found.map_or(claim.terms.fingerprint, |record| record.fingerprint);
            return Ok(match decide_claim(found, &claim.terms, now) {
                ClaimDecision::Take { attempt } => {
                    // Each record that a sweep reads costs a cache miss.
                    if shard.first_end <= now.as_millis().div_ceil(1_000) {
                        table.sweep(&mut shard, SWEPT, now);
                    }
                    let record = in_flight(&claim.terms, attempt, now);
                    if let Err(lack) = table.put(&mut shard, hash, claim.key, record, self.limits) {
                        drop(shard);
                        self.make_room(&lack, now)?;
                        continue;
                    }
                    ClaimReply::Claimed { attempt }
                }
                ClaimDecision::Own { attempt } => ClaimReply::Claimed { attempt },
                ClaimDecision::InFlight { elapsed, remaining } => {
                    ClaimReply::InFlight { fingerprint, elapsed, remaining }
                }
                ClaimDecision::Abandoned => ClaimReply::Abandoned { fingerprint },
                ClaimDecision::Failed { reason } => ClaimReply::Failed { fingerprint, reason },
                ClaimDecision::Completed => {
                    let response = found.and_then(response_of).map(Arc::clone);
                    // Other workers need not wait for the copy.
                    drop(shard);
                    let response = response.ok_or(StoreError::Unreadable)?.to_vec();
                    ClaimReply::Completed { fingerprint, response }
                }
            });
        }
        Err(StoreError::Full)
    }

    fn write(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let Write::Complete { response, record_ttl } = write else {
            return self.change(claim_ref, write, now, |found| changed(found, claim_ref, write, now));
        };
        if let Some(reply) = self.complete(claim_ref, write, Arc::from(&**response), now) {
            return Ok(reply);
        }
        let tombstone = tombstone_of(response).ok_or(StoreError::Unreadable)?;
        let written = match self.complete(claim_ref, write, Arc::from(tombstone), now) {
            Some(reply) => reply,
            None => self.change(claim_ref, write, now, |found| {
                let status = status_of(response).unwrap_or_default().into();
                Some(completed(found, claim_ref, status, *record_ttl, now))
            })?,
        };
        if written == WriteReply::Stale {
            return Ok(written);
        }
        self.events.tombstones = self.events.tombstones.saturating_add(1);
        Ok(WriteReply::AppliedAsTombstone)
    }

    fn take_events(&mut self) -> StoreEvents {
        std::mem::take(&mut self.events)
    }
}

impl Table {
    fn for_records(records: u32) -> Self {
        let shards = (records / RECORDS_PER_SHARD) as usize;
        let shard = || Mutex::new(Shard { entries: HashTable::new(), next: 0, first_end: u64::MAX });
        Self {
            shards: std::iter::repeat_with(shard).take(shards.max(1)).collect(),
            hasher: RandomState::new(),
            records: Sum::default(),
            bytes: Sum::default(),
            first_end: AtomicU64::new(u64::MAX),
        }
    }

    fn hash(&self, key: &StoreKey) -> u64 {
        self.hasher.hash_one(key.bytes())
    }

    #[allow(clippy::indexing_slicing, reason = "the remainder is below the number of shards")]
    fn shard_at(&self, number: usize) -> &Mutex<Shard> {
        &self.shards[number % self.shards.len()]
    }

    /// Locks the shard chosen by the hash's middle bits. Its table uses the outer bits.
    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        lock(self.shard_at((hash >> 24) as usize))
    }

    /// Removes expired records from the next buckets. Returns whether it found any.
    fn sweep(&self, shard: &mut Shard, places: usize, now: Timestamp) -> bool {
        let mut has_swept = false;
        for place in shard.next_places(places) {
            if shard.entries.get_bucket(place).is_some_and(|entry| entry.record.expires <= now) {
                self.remove(shard, place);
                has_swept = true;
            }
        }
        has_swept
    }

    /// Sweeps the shards until one yields expired records.
    fn sweep_all(&self, now: Timestamp) -> bool {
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
                shard.first_end =
                    shard.entries.iter().map(|entry| end_of(&entry.record)).min().unwrap_or(u64::MAX);
            }
            self.first_end.fetch_min(if has_swept { 0 } else { shard.first_end }, Ordering::Relaxed);
            has_swept
        })
    }

    fn put(
        &self,
        shard: &mut Shard,
        hash: u64,
        key: StoreKey,
        record: Kept,
        limits: Limits,
    ) -> Result<(), Lack> {
        let found = shard.entries.find_mut(hash, |entry| entry.key == *key.bytes());
        let before = found.as_ref().map_or(0, |entry| size_of(&entry.record));
        // Only the caller of an operation knows its share. That of an adopted write may be unknown.
        let stored = found.as_ref().map(|entry| entry.caller());
        let caller = stored.filter(|stored| *stored != key.caller()).unwrap_or(key.caller());
        let after = size_of(&record);
        let lack = |room| move |(of, error)| Lack { room, of, error };
        if found.is_none() {
            self.records.take(caller, 1, limits.records).map_err(lack(Room::Place))?;
        }
        if after > before
            && let Err(why) = self.bytes.take(caller, after - before, limits.bytes)
        {
            if found.is_none() {
                self.records.give_back(caller, 1);
            }
            return Err(lack(Room::Bytes)(why));
        }
        self.bytes.give_back(caller, before.saturating_sub(after));
        let end = end_of(&record);
        match found {
            Some(entry) => entry.record = record,
            None => {
                let entry = Box::new(Entry { key: *key.bytes(), caller: caller.number(), record });
                shard.entries.insert_unique(hash, entry, |entry| self.hash(&StoreKey::from_bytes(entry.key)));
            }
        }
        shard.first_end = shard.first_end.min(end);
        if end < self.first_end.load(Ordering::Relaxed) {
            self.first_end.fetch_min(end, Ordering::Relaxed);
        }
        Ok(())
    }

    fn remove(&self, shard: &mut Shard, place: usize) {
        let Ok(found) = shard.entries.get_bucket_entry(place) else { return };
        let (entry, _) = found.remove();
        self.records.give_back(entry.caller(), 1);
        self.bytes.give_back(entry.caller(), size_of(&entry.record));
    }

    /// The record stays, so that its key is not run again.
    fn drop_response(&self, shard: &mut Shard, place: usize) {
        let Some(entry) = shard.entries.get_bucket_mut(place) else { return };
        self.bytes.give_back(entry.caller(), size_of(&entry.record));
        if let RecordState::Completed { response } = &mut entry.record.state {
            *response = status_of(response).unwrap_or_default().into();
        }
    }
}

impl Shard {
    fn place_of(&self, hash: u64, key: &StoreKey) -> Option<usize> {
        self.entries.find_bucket_index(hash, |entry| entry.key == *key.bytes())
    }

    fn find(&self, hash: u64, key: &StoreKey) -> Option<&Kept> {
        self.entries.find(hash, |entry| entry.key == *key.bytes()).map(|entry| &entry.record)
    }

    /// Advances the cursor over at most `most` distinct buckets.
    fn next_places(&mut self, most: usize) -> impl Iterator<Item = usize> + use<> {
        let (first, places) = (self.next, self.entries.num_buckets());
        self.next = first.wrapping_add(most);
        (0..most.min(places)).filter_map(move |step| first.wrapping_add(step).checked_rem(places))
    }

    /// Samples the oldest completed record of the caller in `lack`, or else of the largest caller.
    fn oldest(&mut self, lack: &Lack) -> Option<usize> {
        let places = self.next_places(SAMPLE);
        let looked_at = places.filter_map(|place| Some((place, self.entries.get_bucket(place)?)));
        let takes = |entry: &Entry| match (lack.room, response_of(&entry.record)) {
            (_, None) => 0,
            (Room::Place, Some(_)) => 1,
            (Room::Bytes, Some(response)) => size(response),
        };
        let mut found: Vec<_> = looked_at
            .map(|(place, entry)| (entry.caller(), takes(entry), entry.record.created, place))
            .filter(|(caller, takes, ..)| *takes > 0 && lack.of.is_none_or(|of| *caller == of))
            .collect();
        found.sort_unstable_by_key(|(caller, _, created, _)| (caller.number(), *created));
        let oldest_of_each = found.chunk_by(|(one, ..), (other, ..)| one == other).filter_map(|own| {
            let held: u64 = own.iter().map(|(_, takes, ..)| takes).sum();
            own.first().map(|(_, _, created, place)| (Reverse(held), *created, *place))
        });
        oldest_of_each.min().map(|(.., place)| place)
    }
}

impl Sum {
    #[allow(clippy::indexing_slicing, reason = "the remainder is below their number")]
    fn of(&self, caller: Caller) -> MutexGuard<'_, HashMap<Caller, u64>> {
        lock(&self.callers[caller.number() as usize % self.callers.len()])
    }

    /// Reserves `more` for a caller. On failure, returns the caller to evict from and the error if eviction fails.
    fn take(&self, caller: Caller, more: u64, limit: u64) -> Result<(), (Option<Caller>, StoreError)> {
        let mut callers = self.of(caller);
        let held = callers.get(&caller).copied().unwrap_or_default();
        let free = limit.saturating_sub(self.whole.load(Ordering::Relaxed));
        let is_to_blame = is_heavy(held, limit);
        if caller.excess(held, free) > 0 && (more <= free || is_to_blame) {
            // If no caller exceeds its share, evict from the largest.
            return Err(if is_to_blame {
                (Some(caller), StoreError::OverShare)
            } else {
                (None, StoreError::Full)
            });
        }
        let add = |whole: u64| whole.checked_add(more).filter(|whole| *whole <= limit);
        if self.whole.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
            return Err((None, StoreError::Full));
        }
        if caller != Caller::UNKNOWN {
            callers.insert(caller, held.saturating_add(more));
        }
        Ok(())
    }

    fn give_back(&self, caller: Caller, less: u64) {
        if less == 0 {
            return;
        }
        self.whole.fetch_sub(less, Ordering::Relaxed);
        if let Account::Occupied(mut held) = self.of(caller).entry(caller) {
            if *held.get() <= less {
                held.remove();
            } else {
                *held.get_mut() -= less;
            }
        }
    }
}

const fn response_of(record: &Kept) -> Option<&Arc<[u8]>> {
    match &record.state {
        RecordState::Completed { response } => Some(response),
        RecordState::InFlight { .. } | RecordState::Failed { .. } => None,
    }
}

/// The bytes that a response adds to its record.
const fn size(response: &[u8]) -> u64 {
    response.len().saturating_sub(EMPTY) as u64
}

fn size_of(record: &Kept) -> u64 {
    response_of(record).map_or(0, |response| size(response))
}

/// The expiry time in seconds, rounded up.
const fn end_of(record: &Kept) -> u64 {
    record.expires.as_millis().div_ceil(1_000)
}
