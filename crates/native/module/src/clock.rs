//! The time, and when each worker is due for a tick.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant};

use idempotency::clock::Timestamp;
use idempotency_native_table::lock;

/// The process's monotonic clock, for all workers.
#[allow(
    clippy::disallowed_methods,
    reason = "this is where the core's time comes from"
)]
pub fn now() -> Timestamp {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Timestamp::from_millis(u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// A worker's tick period and next tick, in milliseconds.
#[derive(Debug, Default)]
pub struct Pace {
    period: AtomicU64,
    next: AtomicU64,
}

impl Pace {
    /// Sets the period, with the next tick one period from now, and wakes the ticker to adjust its
    /// sleep.
    pub fn set(&self, period: Duration) {
        let period = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        self.period.store(period, Ordering::Relaxed);
        let next = now().as_millis().saturating_add(period);
        self.next.store(next, Ordering::Relaxed);

        if let Some(ticker) = &*lock(&TICKER) {
            ticker.unpark();
        }
    }

    /// Whether a tick is due at `now`. If so, the next one is a period later.
    pub fn take_tick(&self, now: u64) -> bool {
        if now < self.next_tick() {
            return false;
        }

        let next = now.saturating_add(self.period.load(Ordering::Relaxed));
        self.next.store(next, Ordering::Relaxed);
        true
    }

    pub fn next_tick(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }
}

/// The thread that sends the ticks, once it runs.
pub static TICKER: Mutex<Option<Thread>> = Mutex::new(None);
