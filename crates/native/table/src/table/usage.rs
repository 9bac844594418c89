//! Counts the records and bytes of a table, in all and by caller, and refuses what exceeds a limit
//! or a share.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use idempotency::quota::share::{Caller, is_heavy};
use idempotency::store::StoreError;

use crate::lock;

#[derive(Clone, Copy)]
pub struct Limits {
    pub records: u64,
    /// The budget for responses.
    pub bytes: u64,
}

/// The resource that a record needs.
#[derive(Clone, Copy, PartialEq)]
pub enum Resource {
    Record,
    Bytes,
}

/// What a record lacks to be written, and whose records to evict for it.
pub struct Shortfall {
    pub resource: Resource,
    /// The caller whose own records must be evicted.
    pub evict_from: Option<Caller>,
    /// The error if eviction fails.
    pub error: StoreError,
}

/// The usage of a resource that all callers share.
#[derive(Default)]
pub struct Usage {
    total: AtomicU64,
    callers: [Mutex<HashMap<Caller, u64>>; 16],
}

impl Usage {
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Locks the one of the maps that counts this caller.
    #[allow(
        clippy::indexing_slicing,
        reason = "the remainder is below their number"
    )]
    fn lock_callers(&self, caller: Caller) -> MutexGuard<'_, HashMap<Caller, u64>> {
        lock(&self.callers[caller.number() as usize % self.callers.len()])
    }

    /// Reserves an `amount` of records or bytes for a caller. Fails if the total would exceed
    /// `limit`, or the caller is over its share. The shortfall then says whose records to evict.
    pub fn reserve(
        &self,
        resource: Resource,
        caller: Caller,
        amount: u64,
        limit: u64,
    ) -> Result<(), Shortfall> {
        let mut callers = self.lock_callers(caller);
        let held = callers.get(&caller).copied().unwrap_or_default();
        let free = limit.saturating_sub(self.total.load(Ordering::Relaxed));

        // If no caller exceeds its share, evict from the largest.
        let full = Shortfall {
            resource,
            evict_from: None,
            error: StoreError::Full,
        };
        // Only a caller that holds a large part of the limit is blamed. For any other, the table
        // counts as full.
        if caller.excess(held, free) > 0 {
            if is_heavy(held, limit) {
                return Err(Shortfall {
                    resource,
                    evict_from: Some(caller),
                    error: StoreError::OverShare,
                });
            }
            if amount <= free {
                return Err(full);
            }
        }

        let add = |total: u64| total.checked_add(amount).filter(|total| *total <= limit);
        let added = self
            .total
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        if added.is_err() {
            return Err(full);
        }

        if caller != Caller::UNKNOWN {
            callers.insert(caller, held.saturating_add(amount));
        }
        Ok(())
    }

    pub fn give_back(&self, caller: Caller, amount: u64) {
        if amount == 0 {
            return;
        }

        self.total.fetch_sub(amount, Ordering::Relaxed);
        if let Entry::Occupied(mut held) = self.lock_callers(caller).entry(caller) {
            if *held.get() <= amount {
                held.remove();
            } else {
                *held.get_mut() -= amount;
            }
        }
    }
}
