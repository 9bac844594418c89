//! Limits how much of a shared resource one caller may hold.
//!
//! A caller gets more as long as it holds no more than three times what is free. Alone it gets
//! three quarters, and `n` greedy callers get `3 / (3n + 1)` each, so something is always left for
//! the others. The rule needs no list of callers and no configured share; it is the dynamic
//! threshold of shared-memory switches (Choudhury and Hahne, 1998).
//!
//! The scope `"shared"` stands for many callers, and gets fifteen sixteenths. If all rules have one
//! scope that names no caller, there are no others, and it gets everything.

use std::collections::BTreeMap;

pub use crate::request::caller::Caller;
use crate::request::scope::{SHARED_CALLER, ScopeKind};

/// A caller may hold this multiple of the free capacity.
const TIMES_FREE: u64 = 3;
const TIMES_FREE_IF_SHARED: u64 = 15;

/// Whether a caller holds more than a quarter of the whole, so that a refusal is due to its own
/// usage. Otherwise there are too many callers, and the operator has to know.
#[must_use]
pub const fn is_heavy(held: u64, whole: u64) -> bool {
    held > whole / 4
}

/// Returns how much must stay free so that no caller exceeds its share. `held` has the amount of
/// each caller, by its number.
#[must_use]
pub fn headroom(held: &BTreeMap<u64, u64>, has_one_caller: bool) -> u64 {
    if has_one_caller {
        return 0;
    }

    let mut largest = 0;
    for (&caller, &amount) in held {
        let times_free = if caller == SHARED_CALLER {
            TIMES_FREE_IF_SHARED
        } else {
            TIMES_FREE
        };
        largest = largest.max(amount / times_free);
    }
    largest
}

impl Caller {
    /// Returns how much the caller must release before it can reserve more. It is 0 within its
    /// share, and for an unknown caller or one that stands for everyone, which have no share.
    #[must_use]
    pub fn excess(self, held: u64, free: u64) -> u64 {
        let times = match self.scope_kind() {
            ScopeKind::Caller if self != Self::UNKNOWN => TIMES_FREE,
            ScopeKind::Shared => TIMES_FREE_IF_SHARED,
            ScopeKind::Caller | ScopeKind::Everyone => return 0,
        };

        // Each released unit lowers `held` by one, and raises the allowance by `times`.
        held.saturating_sub(free.saturating_mul(times))
            .div_ceil(times + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How much each of `callers` gets of `limit` if all take one after the other for as long as
    /// they may.
    fn greedy(callers: u64, limit: u64) -> Vec<u64> {
        let mut held = vec![0; callers as usize];
        loop {
            let mut has_taken = false;
            for at in 0..held.len() {
                let free = limit - held.iter().sum::<u64>();
                if free > 0 && Caller::from_number(1 + at as u64).excess(held[at], free) == 0 {
                    held[at] += 1;
                    has_taken = true;
                }
            }
            if !has_taken {
                return held;
            }
        }
    }

    #[test]
    fn however_many_are_greedy_something_is_left() {
        assert_eq!(greedy(1, 1_000), [751]);
        assert_eq!(greedy(2, 700), [301, 300]);
        for callers in [3, 10, 50] {
            let held = greedy(callers, 10_000);
            let free = 10_000 - held.iter().sum::<u64>();
            assert!(
                free >= 10_000 / (3 * callers + 1) - callers,
                "{callers}: {free}"
            );
        }
    }

    #[test]
    fn a_caller_that_gives_back_its_excess_gets_more() {
        for (held, free) in [(100, 0), (100, 10), (751, 249), (7, 1)] {
            let excess = Caller::from_number(1).excess(held, free);
            assert!(excess > 0);
            assert_eq!(
                Caller::from_number(1).excess(held - excess, free + excess),
                0
            );
            assert!(Caller::from_number(1).excess(held - excess + 1, free + excess - 1) > 0);
            assert_eq!(Caller::UNKNOWN.excess(held, free), 0);
        }
    }
}
