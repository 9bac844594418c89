//! The embedded store: one table for each namespace, for all workers of the process.
//!
//! The table is sharded, with one lock per shard, and no operation holds two locks. It follows the
//! rules of [`idempotency::record`]. Expired records are removed by later claims on their shard, or
//! when space is needed.
//!
//! The table always fits `max_records` records, and their responses share the rest of `max_bytes`.
//! [`idempotency::quota::share`] limits each caller's use of both.

mod shards;
mod usage;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use idempotency::clock::Timestamp;
use idempotency::config::{MIN_BYTES_PER_RECORD, SharedDataConfig, WhenFull};
use idempotency::record::codec::status_of;
use idempotency::record::mark::{Mark, MarkDecision, MarkReply, MarkWrite, MarkedRecord};
use idempotency::record::{ClaimDecision, WriteDecision, decide_claim, decide_write, in_flight};
use idempotency::request::key::StoreKey;
use idempotency::response::replay::{bare_tombstone_of, tombstone_of};
use idempotency::store::embedded::StoreEvents;
use idempotency::store::transition::{changed, completed};
use idempotency::store::{self, Claim, ClaimRef, ClaimReply, Store, StoreError, Write, WriteReply};

use self::shards::{StoredRecord, Table, charged_bytes, response_of};
use self::usage::{Limits, Resource, Shortfall};
use crate::lock;

/// The maximum attempts to free space per operation.
const MAX_TRIES: usize = 1_024;
/// The maximum samples per eviction.
const MAX_SAMPLES: usize = 64;

static TABLES: Mutex<BTreeMap<String, Arc<Table>>> = Mutex::new(BTreeMap::new());

/// One worker's access to a table. The table outlives it.
pub struct TableStore {
    table: Arc<Table>,
    limits: Limits,
    when_full: WhenFull,
    /// The shard from which the next eviction takes a record.
    next: usize,
    events: StoreEvents,
}

impl TableStore {
    /// Opens the namespace's table, and creates it if it is missing.
    pub fn open(namespace: &str, settings: &SharedDataConfig) -> Self {
        let table = Arc::clone(lock(&TABLES).entry(namespace.to_owned()).or_insert_with(|| {
            log::warn!("a table begins empty, as after each restart and each new module file: {namespace}");
            Arc::new(Table::for_records(settings.max_records))
        }));

        let records = u64::from(settings.max_records);
        let bytes = settings
            .max_bytes
            .saturating_sub(records.saturating_mul(MIN_BYTES_PER_RECORD));

        Self {
            table,
            limits: Limits { records, bytes },
            when_full: settings.when_full,
            next: 0,
            events: StoreEvents::default(),
        }
    }

    /// Returns the table's record count and its total response bytes.
    #[must_use]
    pub fn usage(&self) -> (u64, u64) {
        self.table.usage()
    }

    /// Frees some space: removes expired records, or else evicts one completed record or its
    /// response, if `when_full` allows it. The caller then tries again. Returns the shortfall's
    /// error if nothing was freed.
    fn make_room(&mut self, shortfall: &Shortfall, now: Timestamp) -> Result<(), StoreError> {
        if self.table.sweep_until_freed(now) {
            return Ok(());
        }
        if self.when_full == WhenFull::Reject {
            return Err(shortfall.error);
        }

        for _ in 0..MAX_SAMPLES {
            self.next = self.next.wrapping_add(1);
            let mut shard = lock(self.table.shard_at(self.next));
            let Some(bucket) = shard.pick_for_eviction(shortfall) else {
                continue;
            };

            let count = match shortfall.resource {
                Resource::Record => {
                    self.table.remove(&mut shard, bucket);
                    &mut self.events.evictions
                }
                Resource::Bytes => {
                    self.table.drop_response(&mut shard, bucket);
                    &mut self.events.evicted_bodies
                }
            };
            *count = count.saturating_add(1);
            return Ok(());
        }

        Err(shortfall.error)
    }

    /// Applies a write if the claim still owns the record, and makes room for it as needed.
    /// `change` builds the new record from the stored one, or returns `None` to delete it.
    fn apply_write(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        now: Timestamp,
        change: impl Fn(Option<StoredRecord>) -> Option<StoredRecord>,
    ) -> Result<WriteReply, StoreError> {
        let table = Arc::clone(&self.table);
        let key = claim_ref.key;
        let hash = table.hash(&key);

        for _ in 0..MAX_TRIES {
            let mut shard = table.lock_shard(hash);
            let found = shard.find(hash, &key);
            match decide_write(found, &claim_ref.owner, write.kind(), now) {
                WriteDecision::Apply => {}
                WriteDecision::AlreadyApplied => return Ok(WriteReply::Applied),
                WriteDecision::Stale => return Ok(WriteReply::Stale),
            }

            let Some(record) = change(found.cloned()) else {
                table.remove_key(&mut shard, hash, &key);
                return Ok(WriteReply::Applied);
            };
            let Err(shortfall) = table.put(&mut shard, hash, key, record, self.limits) else {
                return Ok(WriteReply::Applied);
            };

            drop(shard);
            self.make_room(&shortfall, now)?;
        }

        Err(StoreError::Full)
    }

    /// Stores a response. Returns `None` if it does not fit.
    fn complete_if_it_fits(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        response: Arc<[u8]>,
        now: Timestamp,
    ) -> Option<WriteReply> {
        let Write::Complete { record_ttl, .. } = write else {
            return None;
        };
        if charged_bytes(&response) > self.limits.bytes {
            return None;
        }

        let change = |found| {
            Some(completed(
                found,
                claim_ref,
                Arc::clone(&response),
                *record_ttl,
                now,
            ))
        };
        self.apply_write(claim_ref, write, now, change).ok()
    }
}

impl Store for TableStore {
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError> {
        let table = Arc::clone(&self.table);
        let hash = table.hash(&claim.key);

        for _ in 0..MAX_TRIES {
            let mut shard = table.lock_shard(hash);
            let found = shard.find(hash, &claim.key);
            let fingerprint = found.map_or(claim.terms.fingerprint, |record| record.fingerprint);

            let reply = match decide_claim(found, &claim.terms, now) {
                ClaimDecision::Take { attempt } => {
                    table.sweep_if_due(&mut shard, now);
                    let record = in_flight(&claim.terms, attempt, now);
                    if let Err(shortfall) =
                        table.put(&mut shard, hash, claim.key, record, self.limits)
                    {
                        drop(shard);
                        self.make_room(&shortfall, now)?;
                        continue;
                    }
                    ClaimReply::Claimed { attempt }
                }
                ClaimDecision::Own { attempt } => ClaimReply::Claimed { attempt },
                ClaimDecision::InFlight { elapsed, remaining } => ClaimReply::InFlight {
                    fingerprint,
                    elapsed,
                    remaining,
                },
                ClaimDecision::Abandoned => ClaimReply::Abandoned {
                    fingerprint,
                    request: String::new(),
                },
                ClaimDecision::Failed { reason } => ClaimReply::Failed {
                    fingerprint,
                    reason,
                    request: String::new(),
                },
                ClaimDecision::Completed => {
                    let response = found.and_then(response_of).map(Arc::clone);
                    // Other workers need not wait for the copy.
                    drop(shard);
                    let response = response.ok_or(StoreError::Unreadable)?.to_vec();
                    ClaimReply::Completed {
                        fingerprint,
                        response,
                    }
                }
            };
            return Ok(reply);
        }

        Err(StoreError::Full)
    }

    fn write(
        &mut self,
        claim_ref: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let Write::Complete {
            response,
            record_ttl,
        } = write
        else {
            return self.apply_write(claim_ref, write, now, |found| {
                changed(found, claim_ref, write, now)
            });
        };

        if let Some(reply) = self.complete_if_it_fits(claim_ref, write, Arc::from(&**response), now)
        {
            return Ok(reply);
        }

        // The response doesn't fit: store its tombstone, or else only its status.
        let tombstone = tombstone_of(response).ok_or(StoreError::Unreadable)?;
        let written = match self.complete_if_it_fits(claim_ref, write, Arc::from(tombstone), now) {
            Some(reply) => reply,
            None => self.apply_write(claim_ref, write, now, |found| {
                let status = bare_tombstone_of(response).unwrap_or_default().into();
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

impl store::Table for TableStore {
    fn look_up(&mut self, key: &StoreKey, now: Timestamp) -> Result<MarkedRecord, StoreError> {
        let hash = self.table.hash(key);
        let shard = self.table.lock_shard(hash);

        let found = shard.find(hash, key);
        Ok(MarkedRecord::from_record(
            found,
            "",
            |response| status_of(response),
            now,
        ))
    }

    fn write_mark(&mut self, write: &MarkWrite, now: Timestamp) -> Result<MarkReply, StoreError> {
        let table = Arc::clone(&self.table);
        let key = write.entry_key();
        let hash = table.hash(&key);

        for _ in 0..MAX_TRIES {
            let mut shard = table.lock_shard(hash);
            let found = shard.find(hash, &key);

            let life = match write.decide(found.and_then(|entry| Mark::from_entry(entry, now))) {
                MarkDecision::Write { life } => life,
                MarkDecision::Delete => {
                    table.remove_key(&mut shard, hash, &key);
                    return Ok(MarkReply::Applied);
                }
                MarkDecision::Answer(reply) => return Ok(reply),
            };

            table.sweep_if_due(&mut shard, now);
            let entry = write.mark.to_entry(Arc::default(), life, now);
            let Err(shortfall) = table.put(&mut shard, hash, key, entry, self.limits) else {
                return Ok(MarkReply::Applied);
            };

            drop(shard);
            self.make_room(&shortfall, now)?;
        }

        Err(StoreError::Full)
    }
}
