//! The thread that sends every worker its ticks.

use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use idempotency_native_store::lock;

use crate::clock::{TICKER, now};
use crate::worker_cell::WorkerCell;

static CELLS: Mutex<Vec<Weak<WorkerCell>>> = Mutex::new(Vec::new());

/// Registers the workers with the ticker thread.
pub fn start(cells: &[Arc<WorkerCell>]) -> Result<(), String> {
    lock(&CELLS).extend(cells.iter().map(Arc::downgrade));
    let mut ticker = lock(&TICKER);
    if ticker.is_none() {
        let thread = thread::Builder::new()
            .name("idempotency".to_owned())
            .spawn(run);
        *ticker = Some(
            thread
                .map_err(|error| format!("no thread can be started: {error}"))?
                .thread()
                .clone(),
        );
    }
    ticker.iter().for_each(Thread::unpark);
    Ok(())
}

fn run() {
    loop {
        let mut cells = Vec::new();
        lock(&CELLS).retain(|cell| cell.upgrade().map(|cell| cells.push(cell)).is_some());
        let now = now().as_millis();
        let mut first = u64::MAX;
        for cell in &cells {
            if cell.pace.take_tick(now) {
                cell.send(|tasks| tasks.is_tick_due = true);
            }
            first = first.min(cell.pace.next_tick());
        }
        drop(cells);
        // A changed pace or a new worker ends the wait.
        thread::park_timeout(Duration::from_millis(first.saturating_sub(now)));
    }
}
