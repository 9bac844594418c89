//! The embedded store: a bounded set-associative table over a compare-and-swap map.
//!
//! The host neither deletes nor expires, so the table uses a fixed number of names (see
//! [`Geometry::host_keys`]), each of them written by compare-and-swap:
//!
//! The names and their values:
//!
//! - `idem:<namespace>:geometry`: which table the namespace holds, and the seed that places its
//!   records
//! - `idem:<namespace>:rules`: which rules used it last
//! - `idem:<namespace>:<buckets>x<ways>:b<bucket>`: a bucket: its records, without their responses
//! - `…:s<bucket>.<slot>`: a body slot: one record's response, and the mark that identifies it
//! - `…:l<group>`: a ledger: what each bucket of a group may hold in its slots
//!
//! **A record is its bucket entry.** One bucket swap commits each operation; earlier steps can be
//! repeated and later steps can be lost. A record owns one slot exclusively from its claim until
//! its removal.
//!
//! **Complete** loads the entry's slot, which the worker remembers from the claim; loads the
//! bucket; swaps the slot; swaps the bucket. The slot is read before the bucket confirms
//! ownership, so a worker that publishes a body there later has changed the slot in between, and a
//! stale owner's swap fails. **A replay** loads bucket, then slot, and takes the bytes only if
//! their mark is the entry's (tag, owner, generation, length, checksum). If not, it rereads the
//! bucket and, if the entry is unchanged, returns a tombstone with the entry's status.
//!
//! **Removal.** A body that is dropped (expired, evicted) is emptied first, then its entry changes:
//! a VM that dies in between leaves an entry without a body, never a body without an entry. Bytes
//! that were never published are emptied after the bucket was swapped: from then on, no worker can
//! publish them.
//!
//! **Bytes.** `max_bytes` bounds the sum of all values: buckets, ledgers and the geometry count as
//! if full ([`Geometry::index_bytes`]), the rest is the bodies' budget, divided evenly over the
//! groups. Each bucket has a grant of that, and its entries never hold more together: a record in
//! flight holds the space reserved for its response. So most requests need no ledger. A bucket
//! whose grant is used up asks its ledger for more; when the group has none left, a sweep takes
//! back what other buckets don't use, whichever worker set it aside, and what still finds no room
//! is kept as a tombstone. The sum exceeds `max_bytes` only where two workers die within the same
//! microseconds at the same slot, by the body that is left there until the slot is used again. The
//! host's overhead, some 150 bytes for each of [`Geometry::host_keys`], comes on top.

mod body;
mod bucket;
mod complete;
mod entry;
mod geometry;
mod grants;
mod ledger;
mod names;
mod namespace;
mod table;

pub use self::geometry::Geometry;
pub use self::namespace::{OpenError, default_namespace, other_rules_warning, replace_rules_hash};

use self::entry::{BucketEntry, ResponseRef};
use self::geometry::Seed;
use self::grants::GroupSweep;
use self::ledger::first_grant;
use self::names::Names;
use self::namespace::{Descriptor, open_namespace};
use self::table::{find, status_tombstone};
use super::transition::changed;
use super::{Claim, ClaimRef, ClaimReply, Store, StoreError, Table, Write, WriteReply};
use crate::cas::Cas;
use crate::clock::Timestamp;
use crate::config::{SharedDataConfig, WhenFull};
use crate::record::mark::{Mark, MarkDecision, MarkReply, MarkWrite, MarkedRecord};
use crate::record::{ClaimDecision, Owner, WriteDecision, decide_claim, decide_write, in_flight};
use crate::request::key::StoreKey;

/// The compare-and-swap retry limit. Each conflict means another worker succeeded, so only a broken
/// host reaches it.
const MAX_TRIES: u32 = 256;
/// The size of the cache of slots, which usually exceeds the number of one worker's running
/// requests.
const REMEMBERED_SLOTS: usize = 1024;

/// Table events since the last report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreEvents {
    /// Completed records that were evicted.
    pub evictions: u64,
    /// Bodies that made room for new ones; their records stay as tombstones.
    pub evicted_bodies: u64,
    /// Responses kept as tombstones because there was no room.
    pub tombstones: u64,
    /// Retries after compare-and-swap conflicts.
    pub contentions: u64,
}

/// A table in a host's shared data.
#[derive(Debug)]
pub struct SharedDataStore<C> {
    cas: C,
    names: Names,
    geometry: Geometry,
    seed: Seed,
    when_full: WhenFull,
    group_budget: u64,
    /// Each bucket's initial byte budget.
    first_grant: u32,
    sweeps: Vec<GroupSweep>,
    /// The typical slot size of a response, in bytes.
    typical_body_bytes: u32,
    /// Caches each claim's slot by two bytes of its owner. A collision only costs a retry.
    slots: Vec<u8>,
    events: StoreEvents,
}

impl<C: Cas> SharedDataStore<C> {
    /// Opens or creates the namespace's table. Only a new table uses the random `seed`.
    ///
    /// # Errors
    /// Returns an [`OpenError`], notably if the namespace has a different geometry.
    pub fn open(
        cas: C,
        namespace: &str,
        config: &SharedDataConfig,
        seed: [u8; 16],
    ) -> Result<Self, OpenError> {
        let geometry = Geometry::for_records(config.max_records);
        let budget = config
            .max_bytes
            .checked_sub(geometry.index_bytes())
            .filter(|budget| *budget > 0);
        let Some(budget) = budget else {
            return Err(OpenError::TooFewBytes {
                max_bytes: config.max_bytes,
                max_records: config.max_records,
                index_bytes: geometry.index_bytes(),
            });
        };

        let group_budget = budget / u64::from(geometry.groups().max(1));
        let wanted = Descriptor {
            geometry,
            max_records: config.max_records,
            first_grant: first_grant(group_budget, geometry.buckets_in(0)),
            seed,
        };
        let Descriptor {
            seed, first_grant, ..
        } = open_namespace(&cas, namespace, wanted)?;

        Ok(Self {
            cas,
            names: Names::new(namespace, &geometry),
            geometry,
            seed,
            when_full: config.when_full,
            group_budget,
            first_grant,
            typical_body_bytes: 0,
            slots: vec![0; REMEMBERED_SLOTS],
            sweeps: vec![GroupSweep::default(); geometry.groups() as usize],
            events: StoreEvents::default(),
        })
    }

    pub const fn geometry(&self) -> &Geometry {
        &self.geometry
    }

    fn remember_slot(&mut self, owner: &Owner, slot: u8) {
        if let Some(cached) = self.slots.get_mut(slot_cache_index(owner)) {
            *cached = slot;
        }
    }

    /// Returns the slot that the owner's claim probably has. The caller must check it against the
    /// entry.
    fn remembered_slot(&self, owner: &Owner) -> u8 {
        self.slots
            .get(slot_cache_index(owner))
            .copied()
            .unwrap_or_default()
    }
}

fn slot_cache_index(owner: &Owner) -> usize {
    let [_, low, high, ..] = *owner.bytes();
    usize::from(u16::from_le_bytes([low, high])) % REMEMBERED_SLOTS
}

impl<C: Cas> Store for SharedDataStore<C> {
    fn claim(&mut self, claim: &Claim, now: Timestamp) -> Result<ClaimReply, StoreError> {
        let location = self.place_of(&claim.key);
        let terms = &claim.terms;
        // The completed entry whose body was missing at the last reading.
        let mut without_body = None;

        for _ in 0..MAX_TRIES {
            let loaded = self.load_bucket(location.bucket)?;
            let found = find(&loaded.bucket, &location, now)?;
            let decision = decide_claim(found.as_ref().map(|entry| &entry.record), terms, now);

            match (decision, found) {
                (ClaimDecision::Take { attempt }, _) => {
                    if self.put(&location, loaded, in_flight(terms, attempt, now), now)? {
                        return Ok(ClaimReply::Claimed { attempt });
                    }
                }
                (ClaimDecision::Own { attempt }, _) => return Ok(ClaimReply::Claimed { attempt }),
                (
                    ClaimDecision::InFlight { elapsed, remaining },
                    Some(BucketEntry { record, .. }),
                ) => {
                    return Ok(ClaimReply::InFlight {
                        fingerprint: record.fingerprint,
                        elapsed,
                        remaining,
                    });
                }
                (ClaimDecision::Abandoned, Some(BucketEntry { record, .. })) => {
                    return Ok(ClaimReply::Abandoned {
                        fingerprint: record.fingerprint,
                        request: String::new(),
                    });
                }
                (ClaimDecision::Failed { reason }, Some(BucketEntry { record, .. })) => {
                    return Ok(ClaimReply::Failed {
                        fingerprint: record.fingerprint,
                        reason,
                        request: String::new(),
                    });
                }
                (ClaimDecision::Completed, Some(entry)) => {
                    let response = match self.read_response(&location, &entry)? {
                        Some(response) => response,
                        // Another worker may have emptied the slot and be about to change the
                        // entry, so read again. If the entry stays the same, its body is lost.
                        None if without_body.as_ref() != Some(&entry) => {
                            without_body = Some(entry);
                            continue;
                        }
                        None => status_tombstone(&entry)?,
                    };
                    return Ok(ClaimReply::Completed {
                        fingerprint: entry.record.fingerprint,
                        response,
                    });
                }
                // Without a record, the decision is always to grant the claim.
                (
                    ClaimDecision::InFlight { .. }
                    | ClaimDecision::Abandoned
                    | ClaimDecision::Failed { .. }
                    | ClaimDecision::Completed,
                    None,
                ) => return Err(StoreError::Unreadable),
            }
        }

        Err(StoreError::Unavailable)
    }

    fn write(
        &mut self,
        claim: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        match write {
            Write::Complete {
                response,
                record_ttl,
            } => self.complete(claim, response, *record_ttl, now),
            Write::Renew { .. } | Write::Fail { .. } | Write::Release => {
                self.apply_write(claim, write, now)
            }
        }
    }

    fn take_events(&mut self) -> StoreEvents {
        std::mem::take(&mut self.events)
    }
}

impl<C: Cas> Table for SharedDataStore<C> {
    fn look_up(&mut self, key: &StoreKey, now: Timestamp) -> Result<MarkedRecord, StoreError> {
        let location = self.place_of(key);
        let loaded = self.load_bucket(location.bucket)?;
        let found = find(&loaded.bucket, &location, now)?;

        let record = found.as_ref().map(|entry| &entry.record);
        Ok(MarkedRecord::from_record(
            record,
            "",
            ResponseRef::status,
            now,
        ))
    }

    fn write_mark(&mut self, write: &MarkWrite, now: Timestamp) -> Result<MarkReply, StoreError> {
        let location = self.place_of(&write.entry_key());

        for _ in 0..MAX_TRIES {
            let loaded = self.load_bucket(location.bucket)?;
            let found = find(&loaded.bucket, &location, now)?;
            let mark = found.and_then(|entry| Mark::from_entry(&entry.record, now));

            let swapped = match write.decide(mark) {
                MarkDecision::Write { life } => {
                    let entry = write.mark.to_entry(ResponseRef::Status(0), life, now);
                    self.put(&location, loaded, entry, now)?
                }
                MarkDecision::Delete => self.remove(&location, loaded, now)?,
                MarkDecision::Answer(reply) => return Ok(reply),
            };
            if swapped {
                return Ok(MarkReply::Applied);
            }
        }

        Err(StoreError::Unavailable)
    }
}

impl<C: Cas> SharedDataStore<C> {
    /// Applies a renewal, failure or release.
    fn apply_write(
        &mut self,
        claim: &ClaimRef,
        write: &Write,
        now: Timestamp,
    ) -> Result<WriteReply, StoreError> {
        let location = self.place_of(&claim.key);

        for _ in 0..MAX_TRIES {
            let mut loaded = self.load_bucket(location.bucket)?;
            let found = find(&loaded.bucket, &location, now)?;
            let record = found.as_ref().map(|entry| &entry.record);
            match decide_write(record, &claim.owner, write.kind(), now) {
                WriteDecision::Apply => {}
                WriteDecision::AlreadyApplied => return Ok(WriteReply::Applied),
                WriteDecision::Stale => return Ok(WriteReply::Stale),
            }

            if matches!(write, Write::Fail { .. })
                && let Some(entry) = &found
            {
                // An attempt to complete may have left bytes there.
                loaded.leftovers.push(entry.slot);
            }

            let swapped = match changed(found.map(|entry| entry.record), claim, write, now) {
                Some(record) => self.put(&location, loaded, record, now)?,
                None => self.remove(&location, loaded, now)?,
            };
            if swapped {
                return Ok(WriteReply::Applied);
            }
        }

        Err(StoreError::Unavailable)
    }
}
