//! What Envoy holds for one stream, and how the stream's hooks enter the worker.

use std::ops::Deref;
use std::sync::Arc;

use idempotency::worker::Worker;

use crate::abi::Filter;
use crate::host::{Envoy, Stream};
use crate::panics::catch_panic;
use crate::worker_cell::WorkerCell;

/// A stream, with the cell of the worker that serves it.
pub struct StreamHandle {
    stream: Arc<Stream>,
    pub cell: Arc<WorkerCell>,
}

impl StreamHandle {
    #[allow(
        clippy::arc_with_non_send_sync,
        reason = "Envoy decides which thread drops its share"
    )]
    pub fn new(filter: Filter, cell: Arc<WorkerCell>) -> Arc<Self> {
        Arc::new(Self {
            stream: Stream::new(filter),
            cell,
        })
    }

    /// Runs a stream hook on the worker, and drops the stream's exchange if it panics. Returns
    /// `None` if the configuration was destroyed or the hook panicked.
    pub fn enter<T>(&self, hook: &str, act: impl FnOnce(&mut Worker<Envoy>) -> T) -> Option<T> {
        self.cell.enter(|worker| {
            let result = catch_panic(hook, || act(worker));
            if result.is_none() {
                self.forget(worker);
            }
            result
        })
    }
}

impl Deref for StreamHandle {
    type Target = Arc<Stream>;

    fn deref(&self) -> &Self::Target {
        &self.stream
    }
}
