//! Counts the records and bytes of a table, in all and by caller, and refuses what exceeds a limit or a share.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Account;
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
pub enum Room {
    Place,
    Bytes,
}

/// Why a record is not written.
pub struct Shortfall {
    pub room: Room,
    /// The caller whose own records must be evicted.
    pub of: Option<Caller>,
    pub error: StoreError,
}

/// The usage of a resource that all callers share.
#[derive(Default)]
pub struct Sum {
    whole: AtomicU64,
    callers: [Mutex<HashMap<Caller, u64>>; 16],
}

impl Sum {
    pub fn whole(&self) -> u64 {
        self.whole.load(Ordering::Relaxed)
    }

    #[allow(
        clippy::indexing_slicing,
        reason = "the remainder is below their number"
    )]
    fn of(&self, caller: Caller) -> MutexGuard<'_, HashMap<Caller, u64>> {
        lock(&self.callers[caller.number() as usize % self.callers.len()])
    }

    /// Reserves `more` for a caller. On failure, returns the caller to evict from and the error if eviction fails.
    pub fn take(
        &self,
        caller: Caller,
        more: u64,
        limit: u64,
    ) -> Result<(), (Option<Caller>, StoreError)> {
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
        if self
            .whole
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .is_err()
        {
            return Err((None, StoreError::Full));
        }
        if caller != Caller::UNKNOWN {
            callers.insert(caller, held.saturating_add(more));
        }
        Ok(())
    }

    pub fn give_back(&self, caller: Caller, less: u64) {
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
