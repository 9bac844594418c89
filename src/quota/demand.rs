//! Adds up the size of each new record times its lifetime.
//!
//! By Little's law, the growth of that sum per second is what the store will hold if the traffic
//! stays as it is. That is true for any mix of TTLs.

use std::time::Duration;

/// A record counts against a quota for up to a tenth longer than it lives.
pub const COUNTED_LIFE: f64 = 1.1;
/// What a record takes besides its response, in the compact format of Redis. A row of a database
/// takes about as much, and a hash more.
pub const MIN_RECORD_BYTES: u64 = 450;
const MILLIS_PER_SECOND: u64 = 1000;

/// The part of the sum that has not been added to its counter yet.
#[derive(Debug, Default)]
pub struct Demand {
    unit_millis: u64,
}

impl Demand {
    /// Adds `units` records or bytes that stay for `ttl`.
    pub fn add(&mut self, units: u64, ttl: Duration) {
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.unit_millis = self
            .unit_millis
            .saturating_add(units.saturating_mul(millis));
    }

    /// Takes the sum in whole seconds, and keeps the remainder.
    pub const fn take_unit_seconds(&mut self) -> u64 {
        let unit_seconds = self.unit_millis / MILLIS_PER_SECOND;
        self.unit_millis %= MILLIS_PER_SECOND;
        unit_seconds
    }
}
