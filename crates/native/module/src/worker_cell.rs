//! Keeps a worker for each of Envoy's threads, and decides which thread runs it.
//!
//! Stream hooks run on the stream's thread. Ticks and Redis replies arrive on this module's
//! threads, because Envoy has no timer for HTTP filters. An Envoy worker thread is reachable only
//! through a stream, so such a task is scheduled through an open one. If none is open, the task
//! cannot affect a stream and runs immediately.

use std::sync::{Arc, Mutex};

use idempotency::config::Config;
use idempotency::worker::Worker;
use idempotency::worker::host::CalloutId;
use idempotency_native_table::lock;

use crate::answer::{Answer, Inbox};
use crate::clock::Pace;
use crate::host::Envoy;
use crate::panics::catch_panic;
use crate::task_queue::PendingTasks;
use crate::tasks::run_without_stream;

/// One worker behind a lock, which the thread that runs it holds. The default cell has no worker.
#[derive(Default)]
pub struct WorkerCell {
    /// Absent once the configuration has ended.
    worker: Mutex<Option<SendableWorker>>,
    pub pace: Arc<Pace>,
}

impl WorkerCell {
    /// Opens a worker in a new cell, and makes the cell the inbox for its Redis replies.
    pub fn open(
        envoy: Envoy,
        pace: Arc<Pace>,
        config: Config,
        own_name: &str,
    ) -> Result<Arc<Self>, String> {
        let worker = Worker::open(envoy, config, own_name)?;
        let cell = Arc::new(Self {
            worker: Mutex::new(Some(SendableWorker(worker))),
            pace,
        });

        let inbox = Arc::downgrade(&cell);
        cell.with(|worker| worker.host().inbox = Some(inbox));
        Ok(cell)
    }

    /// Locks the worker and runs `act` on it. Returns `None` if the configuration was destroyed or
    /// `act` panics.
    pub fn with<T>(&self, act: impl FnOnce(&mut Worker<Envoy>) -> T) -> Option<T> {
        let mut locked = lock(&self.worker);
        let SendableWorker(worker) = locked.as_mut()?;
        catch_panic("worker_cell", || act(worker))
    }

    /// Runs a hook on the worker's Envoy thread, and schedules or runs the tasks that it leaves.
    /// Then releases the lock and applies the queued stream actions. The hook must catch its own
    /// panics.
    pub fn enter<T>(&self, hook: impl FnOnce(&mut Worker<Envoy>) -> Option<T>) -> Option<T> {
        let (result, actions) = self.with(|worker| {
            worker.host().is_outside_envoy = false;
            let result = hook(worker);

            worker.host().ensure_scheduler();
            if worker.host().tasks.are_pending() && !worker.host().schedule() {
                run_without_stream(worker);
            }

            (result, std::mem::take(&mut worker.host().actions))
        })?;

        for (stream, action) in actions {
            catch_panic("stream_action", || stream.carry_out(action));
        }

        result
    }

    /// Adds tasks from another thread, and wakes the worker's thread for them. If no stream is
    /// open, runs them on this thread instead.
    pub fn add_tasks(&self, add_task: impl FnOnce(&mut PendingTasks)) {
        self.with(|worker| {
            add_task(&mut worker.host().tasks);
            if worker.host().tasks.are_pending() && !worker.host().schedule() {
                worker.host().is_outside_envoy = true;
                run_without_stream(worker);
            }
        });
    }

    /// Shuts the worker down after the configuration's last stream.
    pub fn shut_down(&self) {
        let Some(SendableWorker(mut worker)) = lock(&self.worker).take() else {
            return;
        };

        worker.host().is_outside_envoy = true;
        catch_panic("config_destroy", move || worker.on_end());
    }
}

impl Inbox for WorkerCell {
    fn deliver(&self, id: CalloutId, answer: Answer) {
        self.add_tasks(|tasks| tasks.answers.push_back((id, answer)));
    }
}

/// A worker that threads take turns to run.
struct SendableWorker(Worker<Envoy>);
// SAFETY: the worker's `Rc`s and `Cell`s never escape it, and the thread that runs it holds the
// cell's lock. While it has streams, only their thread runs it.
unsafe impl Send for SendableWorker {}
