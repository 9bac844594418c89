//! Per-worker memory budgets, shared fairly among callers.
//!
//! A caller is whoever a request's scope names. How much it may hold depends on how much is still
//! free: see `share`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use crate::quota::fill::{Fill, Occupancy};
use crate::quota::share::{Caller, headroom, is_heavy};

/// A number of bytes, or of slots such as those for waiting requests, of which callers reserve
/// parts.
pub struct Budget {
    limit: u64,
    taken: Cell<u64>,
    /// Bytes reserved per caller. Zero entries are removed, which bounds the map.
    held: Cell<BTreeMap<u64, u64>>,
}

/// Why a reservation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaError {
    /// The budget is exhausted.
    Full,
    /// The caller holds more than its share.
    OverShare,
}

impl Budget {
    #[must_use]
    pub fn new(limit: u64) -> Rc<Self> {
        Rc::new(Self {
            limit,
            taken: Cell::new(0),
            held: Cell::default(),
        })
    }

    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken.get()
    }

    #[must_use]
    pub fn free(&self) -> u64 {
        self.limit.saturating_sub(self.taken())
    }

    /// Returns how close the budget is to refusing its heaviest caller.
    #[must_use]
    pub fn fill(&self, has_one_caller: bool) -> Fill {
        let callers = self.held.take();
        let occupancy = Occupancy {
            used: self.taken(),
            headroom: headroom(&callers, has_one_caller),
        };
        self.held.set(callers);

        Fill {
            used: occupancy.used,
            limit: occupancy.usable_part(self.limit),
        }
    }

    /// Returns an empty reservation, which may grow.
    #[must_use]
    pub fn begin(self: &Rc<Self>, caller: Caller) -> Reservation {
        Reservation {
            budget: Rc::clone(self),
            caller,
            bytes: 0,
        }
    }

    /// Reserves `bytes` for a caller.
    ///
    /// # Errors
    /// Fails if the limit or the caller's share is exceeded.
    pub fn reserve(self: &Rc<Self>, caller: Caller, bytes: u64) -> Result<Reservation, QuotaError> {
        let mut reservation = self.begin(caller);
        reservation.grow(bytes)?;
        Ok(reservation)
    }

    /// Like [`Self::reserve`], but with a larger share: the caller may hold twice the usual
    /// multiple of what is free. Alone it gets six sevenths of the budget.
    ///
    /// # Errors
    /// Fails if the limit or this larger share is exceeded.
    pub fn reserve_beyond_share(
        self: &Rc<Self>,
        caller: Caller,
        bytes: u64,
    ) -> Result<Reservation, QuotaError> {
        let mut reservation = self.begin(caller);
        reservation.grow_within(bytes, 2)?;
        Ok(reservation)
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Budget({} of {})", self.taken.get(), self.limit)
    }
}

/// A part of a budget, released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: Rc<Budget>,
    caller: Caller,
    bytes: u64,
}

impl Reservation {
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// Fails if the limit or the caller's share is exceeded.
    pub fn grow(&mut self, bytes: u64) -> Result<(), QuotaError> {
        self.grow_within(bytes, 1)
    }

    /// Reserves `bytes` more, if they are free and the caller is within its share.
    /// `share_multiplier` scales that share, and is 1 for the usual one.
    fn grow_within(&mut self, bytes: u64, share_multiplier: u64) -> Result<(), QuotaError> {
        let Budget { limit, held, .. } = &*self.budget;
        let free_bytes = self.budget.free();
        if bytes > free_bytes {
            return Err(QuotaError::Full);
        }
        if bytes == 0 {
            return Ok(());
        }

        // A `Cell` can't lend its map, so it is taken out and put back.
        let callers = held.take();
        let caller_bytes = callers
            .get(&self.caller.number())
            .copied()
            .unwrap_or_default();
        held.set(callers);
        if self
            .caller
            .excess(caller_bytes, free_bytes.saturating_mul(share_multiplier))
            > 0
        {
            // A caller that holds little is over its share only because others have filled the
            // budget.
            return Err(if is_heavy(caller_bytes, *limit) {
                QuotaError::OverShare
            } else {
                QuotaError::Full
            });
        }

        self.add_unchecked(bytes);
        Ok(())
    }

    /// Resizes the reservation to exactly `bytes`, without checking the limit or the share. It is
    /// for data that is in memory already, such as a response that encryption has made longer.
    #[must_use]
    pub fn holding(mut self, bytes: u64) -> Self {
        self.shrink_to(bytes);
        self.add_unchecked(bytes - self.bytes);
        self
    }

    /// Adds `bytes` to the reservation, the caller's count and the budget, without any check.
    fn add_unchecked(&mut self, bytes: u64) {
        if bytes == 0 {
            return;
        }

        let Budget { taken, held, .. } = &*self.budget;
        let mut callers = held.take();
        let caller_bytes = callers.entry(self.caller.number()).or_default();
        *caller_bytes = caller_bytes.saturating_add(bytes);
        held.set(callers);

        taken.set(taken.get().saturating_add(bytes));
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: u64) {
        let released = self.bytes.saturating_sub(bytes);
        if released == 0 {
            return;
        }

        self.bytes = bytes;
        let Budget { taken, held, .. } = &*self.budget;
        taken.set(taken.get().saturating_sub(released));

        let mut callers = held.take();
        if let Some(caller_bytes) = callers.get_mut(&self.caller.number()) {
            *caller_bytes = caller_bytes.saturating_sub(released);
            if *caller_bytes == 0 {
                callers.remove(&self.caller.number());
            }
        }
        held.set(callers);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: Caller = Caller::from_number(1);
    const BOB: Caller = Caller::from_number(2);

    #[test]
    fn reservations_stay_within_the_limit_and_are_returned_on_drop() {
        let budget = Budget::new(100);
        let mut first = budget.reserve(ALICE, 60).unwrap();
        assert_eq!(budget.reserve(BOB, 41).unwrap_err(), QuotaError::Full);
        let second = budget.reserve(BOB, 40).unwrap();
        assert_eq!(first.grow(1), Err(QuotaError::Full));
        assert_eq!((budget.taken(), first.bytes()), (100, 60));
        drop(second);
        assert_eq!(first.grow(40), Ok(()));
        drop(first);
        assert_eq!(budget.taken(), 0);
        assert!(budget.reserve(ALICE, u64::MAX).is_err());
    }

    #[test]
    fn a_caller_over_its_share_waits_for_its_own_and_leaves_the_others_theirs() {
        let budget = Budget::new(1_000);
        let mut of_alice: Vec<_> = std::iter::from_fn(|| budget.reserve(ALICE, 10).ok()).collect();
        assert_eq!(budget.taken(), 760);
        assert_eq!(budget.reserve(ALICE, 1).unwrap_err(), QuotaError::OverShare);
        for _ in 0..100 {
            assert!(budget.reserve(BOB, 200).is_ok());
        }
        of_alice.truncate(70);
        assert!(budget.reserve(ALICE, 10).is_ok());
        drop(of_alice);
        assert!(budget.held.take().is_empty());
    }
}
