//! The time, and the thread that sends every worker its ticks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use idempotency::clock::Timestamp;
use idempotency_native_store::lock;

use crate::worker_cell::WorkerCell;

/// The process's monotonic clock, for all workers.
#[allow(clippy::disallowed_methods, reason = "this is where the core's time comes from")]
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
    pub fn set(&self, period: Duration) {
        let period = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
        self.period.store(period, Ordering::Relaxed);
        self.next.store(now().as_millis().saturating_add(period), Ordering::Relaxed);
        if let Some(clock) = &*lock(&CLOCK) {
            clock.unpark();
        }
    }
}

static CLOCK: Mutex<Option<Thread>> = Mutex::new(None);
static CELLS: Mutex<Vec<Weak<WorkerCell>>> = Mutex::new(Vec::new());

/// Registers the workers with the clock thread.
pub fn start_clock(cells: &[Arc<WorkerCell>]) -> Result<(), String> {
    lock(&CELLS).extend(cells.iter().map(Arc::downgrade));
    let mut clock = lock(&CLOCK);
    if clock.is_none() {
        let thread = thread::Builder::new().name("idempotency".to_owned()).spawn(run_clock);
        *clock = Some(thread.map_err(|error| format!("no thread can be started: {error}"))?.thread().clone());
    }
    clock.iter().for_each(Thread::unpark);
    Ok(())
}

fn run_clock() {
    loop {
        let mut cells = Vec::new();
        lock(&CELLS).retain(|cell| cell.upgrade().map(|cell| cells.push(cell)).is_some());
        let now = now().as_millis();
        let mut first = u64::MAX;
        for cell in &cells {
            let Pace { period, next } = &*cell.pace;
            if next.load(Ordering::Relaxed) <= now {
                next.store(now.saturating_add(period.load(Ordering::Relaxed)), Ordering::Relaxed);
                cell.send(|tasks| tasks.is_tick_due = true);
            }
            first = first.min(next.load(Ordering::Relaxed));
        }
        drop(cells);
        // A changed pace or a new worker ends the wait.
        thread::park_timeout(Duration::from_millis(first.saturating_sub(now)));
    }
}
