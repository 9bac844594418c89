//! The thread that sends every worker its ticks.

use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use idempotency_native_table::lock;

use crate::clock::{TICKER, now};
use crate::worker_cell::WorkerCell;

static CELLS: Mutex<Vec<Weak<WorkerCell>>> = Mutex::new(Vec::new());

/// Registers the workers with the ticker thread, and starts or wakes that thread.
pub fn register_and_start(cells: &[Arc<WorkerCell>]) -> Result<(), String> {
    lock(&CELLS).extend(cells.iter().map(Arc::downgrade));

    let mut ticker = lock(&TICKER);
    if ticker.is_none() {
        let handle = thread::Builder::new()
            .name("idempotency".to_owned())
            .spawn(run)
            .map_err(|error| format!("no thread can be started: {error}"))?;
        *ticker = Some(handle.thread().clone());
    }
    if let Some(ticker) = &*ticker {
        ticker.unpark();
    }

    Ok(())
}

/// Sends each worker its tick when it is due, and sleeps until the next one. Never returns.
fn run() {
    loop {
        let cells = live_cells();
        let now = now().as_millis();

        let mut next_tick = u64::MAX;
        for cell in &cells {
            if cell.pace.take_tick(now) {
                cell.add_tasks(|tasks| tasks.is_tick_due = true);
            }
            next_tick = next_tick.min(cell.pace.next_tick());
        }
        // The sleeping thread must not keep the cells alive.
        drop(cells);

        // A changed pace or a new worker ends the wait.
        thread::park_timeout(Duration::from_millis(next_tick.saturating_sub(now)));
    }
}

/// Returns the cells that still exist, and forgets the others.
fn live_cells() -> Vec<Arc<WorkerCell>> {
    let mut cells = Vec::new();
    lock(&CELLS).retain(|cell| match cell.upgrade() {
        Some(cell) => {
            cells.push(cell);
            true
        }
        None => false,
    });
    cells
}
