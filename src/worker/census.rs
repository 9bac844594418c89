//! Counts a worker's slow and waiting requests at each tick, for their gauges.

use super::host::Host;
use crate::clock::Timestamp;
use crate::exchange::Exchange;
use crate::metrics::Gauge;

/// The gauges of executions by their age, in seconds.
const AGES: [(Gauge, u64); 3] = [
    (Gauge::RunningOver1s, 1),
    (Gauge::RunningOver10s, 10),
    (Gauge::RunningOver60s, 60),
];

#[derive(Debug, Clone, Copy, Default)]
pub struct Census {
    /// How many executions are older than each of the [`AGES`].
    older: [i64; 3],
    waiting_for_service: i64,
}

impl Census {
    pub fn count(&mut self, exchange: &Exchange, now: Timestamp) {
        let age = exchange
            .running_since()
            .map_or(0, |started| now.since(started).as_secs());
        for (count, (_, min_age)) in self.older.iter_mut().zip(AGES) {
            *count += i64::from(age >= min_age);
        }

        self.waiting_for_service += i64::from(exchange.is_waiting_for_service());
    }

    /// Replaces the worker's contribution to the gauges, which was `shown`.
    pub fn shift_gauges(&self, shown: &Self, host: &mut impl Host) {
        for (((gauge, _), count), shown) in AGES.into_iter().zip(self.older).zip(shown.older) {
            host.shift(gauge, count - shown);
        }

        host.shift(
            Gauge::WaitingForService,
            self.waiting_for_service - shown.waiting_for_service,
        );
    }
}
