//! Grants body space to buckets, and reclaims it by sweeping.
//!
//! A grant is the bytes that a bucket's slots may hold. The ledger of a group of buckets has an
//! account with the grant of each. A sweep visits buckets and shrinks their grants to what they
//! use.

use std::time::Duration;

use super::bucket::Bucket;
use super::entry::ResponseRef;
use super::ledger::{Account, Ledger, Shortfall};
use super::table::{LoadedBucket, RecordLocation, load, swap};
use super::{MAX_TRIES, SharedDataStore};
use crate::cas::{Cas, Seen, Slot};
use crate::clock::Timestamp;
use crate::record::RecordState;
use crate::store::StoreError;

/// Buckets visited per sweep.
const SWEEP_BUCKETS: u32 = 64;
/// Attempts per bucket before a sweep skips it.
const MAX_SWEEP_TRIES: u32 = 8;
/// Time between two sweeps of a group for expired records, or a full table would sweep at each
/// response.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// This worker's sweep position in a group.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct GroupSweep {
    next: u32,
    last: Option<Timestamp>,
}

impl<C: Cas> SharedDataStore<C> {
    /// Asks the group's ledger for a grant that covers the bucket's contents, and sets it in
    /// `bucket`. A ledger error counts as a lack of space, so the response is kept as a tombstone.
    pub(super) fn request_grant(
        &mut self,
        location: &RecordLocation,
        bucket: &mut Bucket,
    ) -> Result<(), Shortfall> {
        const DENIED: Shortfall = Shortfall {
            bytes: u64::MAX,
            over_share: None,
        };

        let group = self.geometry.group_of(location.bucket);
        let position = self.geometry.position_of(location.bucket);
        let wanted = Account {
            granted: u32::try_from(bucket.held_bytes()).map_err(|_| DENIED)?,
            ..bucket.account()
        };

        for _ in 0..MAX_TRIES {
            let (mut ledger, seen) = self.load_ledger(group).map_err(|_| DENIED)?;
            let granted = ledger.grant(position, wanted, self.group_budget, location.caller)?;
            if self.swap_ledger(group, seen, &ledger).map_err(|_| DENIED)? {
                bucket.granted = granted;
                return Ok(());
            }
        }

        Err(DENIED)
    }

    fn load_ledger(&mut self, group: u32) -> Result<(Ledger, Seen), StoreError> {
        let slot = load(&self.cas, self.names.ledger(group))?;
        let seen = slot.seen();
        let buckets = self.geometry.buckets_in(group);

        let ledger = match slot {
            Slot::Absent => Ledger::unwritten(buckets, self.first_grant),
            Slot::Emptied { .. } => return Err(StoreError::Unreadable),
            Slot::Present { bytes, .. } => {
                Ledger::read(bytes, buckets).ok_or(StoreError::Unreadable)?
            }
        };
        Ok((ledger, seen))
    }

    /// Swaps a ledger; `false` on a swap conflict.
    fn swap_ledger(&mut self, group: u32, seen: Seen, ledger: &Ledger) -> Result<bool, StoreError> {
        let name = self.names.ledger(group);
        swap(&self.cas, name, seen, ledger.bytes(), &mut self.events)
    }

    /// Whether the bucket's group may be swept now. If so, the next interval begins.
    pub(super) fn take_sweep_turn(&mut self, bucket: u32, now: Timestamp) -> bool {
        let group = self.geometry.group_of(bucket);
        let Some(sweep) = self.sweeps.get_mut(group as usize) else {
            return false;
        };

        let due = sweep
            .last
            .is_none_or(|last| now.since(last) >= SWEEP_INTERVAL);
        if due {
            sweep.last = Some(now);
        }
        due
    }

    /// Reclaims unused grants: from the bucket `first`, then from the next buckets of its group in
    /// rotation. With `wanted`, also evicts the oldest bodies, and stops once that many bytes are
    /// free.
    pub(super) fn sweep(&mut self, first: u32, now: Timestamp, wanted: Option<Shortfall>) {
        let group = self.geometry.group_of(first);
        let Ok((ledger, _)) = self.load_ledger(group) else {
            return;
        };
        let buckets = self.geometry.buckets_in(group);

        let mut settled = Vec::new();
        let mut freed_bytes = 0_u64;
        for step in 0..=buckets.min(SWEEP_BUCKETS) {
            let missing = wanted.map(|wanted| Shortfall {
                bytes: wanted.bytes.saturating_sub(freed_bytes),
                ..wanted
            });
            if missing.is_some_and(|missing| missing.bytes == 0) {
                break;
            }

            let bucket = if step == 0 {
                first
            } else {
                self.next_to_sweep(group, buckets)
            };
            let position = self.geometry.position_of(bucket);
            let granted_bytes = ledger.account(position).granted;
            // A bucket keeps its grant if the read or the swap fails.
            if let Ok(Some(account)) = self.sweep_bucket(bucket, now, granted_bytes, missing) {
                freed_bytes = freed_bytes
                    .saturating_add(granted_bytes.saturating_sub(account.granted).into());
                settled.push((position, account));
            }
        }

        self.write_accounts(group, &settled);
    }

    /// Writes accounts to their positions in the group's ledger. After an error, a later sweep
    /// reclaims their grants.
    fn write_accounts(&mut self, group: u32, accounts: &[(usize, Account)]) {
        for _ in 0..MAX_TRIES {
            let Ok((mut ledger, seen)) = self.load_ledger(group) else {
                return;
            };
            for (position, account) in accounts {
                ledger.set_account(*position, *account);
            }

            match self.swap_ledger(group, seen, &ledger) {
                Ok(false) => continue,
                Ok(true) | Err(_) => return,
            }
        }
    }

    /// Returns the next bucket in this worker's rotation through the group, and advances the
    /// rotation.
    fn next_to_sweep(&mut self, group: u32, buckets: u32) -> u32 {
        let Some(sweep) = self.sweeps.get_mut(group as usize) else {
            return group;
        };

        let position = sweep.next.checked_rem(buckets).unwrap_or(0);
        sweep.next = position.wrapping_add(1);
        self.geometry.bucket_at(group, position)
    }

    /// Shrinks a bucket's grant to the bytes that it uses, after dropping expired records and
    /// reservations, and evicting old bodies to cover `missing`.
    ///
    /// Returns its new account, or `None` if there is nothing to reclaim or every swap conflicts.
    fn sweep_bucket(
        &mut self,
        index: u32,
        now: Timestamp,
        ledger_grant: u32,
        missing: Option<Shortfall>,
    ) -> Result<Option<Account>, StoreError> {
        for _ in 0..MAX_SWEEP_TRIES {
            let mut loaded = self.load_bucket(index)?;
            self.drop_expired(index, &mut loaded, now);
            // A worker that completes its record requests the room again. A crashed one does not.
            loaded.bucket.cancel_reservations(&mut loaded.leftovers);
            let evicted = match missing {
                Some(missing) => self.evict_bodies(index, &mut loaded, ledger_grant, missing),
                None => 0,
            };

            let used_bytes = u32::try_from(loaded.bucket.held_bytes()).unwrap_or(u32::MAX);
            if used_bytes >= ledger_grant && used_bytes >= loaded.bucket.granted {
                return Ok(None);
            }

            loaded.bucket.granted = used_bytes;
            let account = loaded.bucket.account();
            if self.swap_bucket(index, &mut loaded)? {
                self.events.evicted_bodies = self.events.evicted_bodies.saturating_add(evicted);
                return Ok(Some(account));
            }
        }

        Ok(None)
    }

    /// Turns the oldest bodies into tombstones until `missing` is free; returns their count.
    ///
    /// Their records stay: the keys are not run again, and retries learn that the response was not
    /// kept.
    fn evict_bodies(
        &mut self,
        index: u32,
        loaded: &mut LoadedBucket,
        ledger_grant: u32,
        missing: Shortfall,
    ) -> u64 {
        let mut evicted = 0;
        while u64::from(ledger_grant).saturating_sub(loaded.bucket.held_bytes()) < missing.bytes {
            let bodies = loaded.bucket.entries().filter(|(_, entry)| {
                entry.body_mark().is_some()
                    && missing
                        .over_share
                        .is_none_or(|caller| entry.caller == caller)
            });
            let Some((at, mut entry)) = bodies.min_by_key(|(_, entry)| entry.record.created) else {
                break;
            };

            self.clear_body(index, &entry);
            if let RecordState::Completed { response } = &mut entry.record.state {
                *response = ResponseRef::Status(response.status());
            }
            loaded.bucket.put(at, &entry);
            evicted += 1;
        }

        evicted
    }
}
