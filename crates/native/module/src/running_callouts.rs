//! The callouts that Envoy's main thread has sent: collects each response, and hands it to the
//! worker that waits for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use idempotency::worker::host::CalloutId;
use idempotency_native_table::lock;

use crate::abi::{self, Config};
use crate::answer::{Answer, Inbox as _, Response};
use crate::host::Callout;
use crate::panics::catch_panic;
use crate::worker_cell::WorkerCell;

/// A body up to this size arrives without a check of its reservation, which takes the worker's
/// lock.
const UNCHECKED_BYTES: usize = 16 << 10;

/// The running callouts of one configuration, by Envoy's ids. Only the main thread may use it.
#[derive(Default)]
pub struct RunningCallouts(Mutex<BTreeMap<u64, Running>>);

struct Running {
    cell: Arc<WorkerCell>,
    id: CalloutId,
    response: Response,
}

impl Running {
    /// Lets `add` add a part to the response, and drops the body if the worker has no room for it.
    /// Returns whether `add` has succeeded.
    fn receive(&mut self, add: impl FnOnce(&mut Response) -> bool) -> bool {
        let is_added = catch_panic("callout_response", || add(&mut self.response)) == Some(true);

        let bytes = self.response.body.len();
        if bytes > UNCHECKED_BYTES {
            let has_room = self.cell.with(|worker| worker.make_room(self.id, bytes)) == Some(true);
            if !has_room {
                self.response.drop_body();
            }
        }

        is_added
    }
}

impl RunningCallouts {
    /// Sends a callout of the worker in `cell`, and tracks it. If that fails, the worker is told at
    /// once.
    pub fn start(&self, envoy: Config, cell: &Arc<WorkerCell>, callout: &Callout) {
        match catch_panic("config_scheduled", || callout.send(envoy)) {
            Some(Ok(id)) => {
                let running = Running {
                    cell: Arc::clone(cell),
                    id: callout.id,
                    response: Response::default(),
                };
                lock(&self.0).insert(id, running);
            }
            Some(Err(error)) => cell.deliver(callout.id, Answer::Unsent(error)),
            // The request may have been sent.
            None => cell.deliver(callout.id, Answer::Missing),
        }
    }

    /// Lets `add` add a part to the response. The callout fails if that returns `false` or panics.
    pub fn receive(&self, envoy: Config, id: u64, add: impl FnOnce(&mut Response) -> bool) {
        let has_failed = lock(&self.0)
            .get_mut(&id)
            .is_some_and(|running| !running.receive(add));
        if has_failed {
            self.fail(id);
            // SAFETY: this is a hook of the configuration. Envoy calls `…_stream_reset` at once, so
            // no lock is held.
            unsafe { abi::http_filter_config_reset_http_stream(envoy, id) };
        }
    }

    /// Delivers the response, which has ended.
    pub fn complete(&self, id: u64) {
        if let Some(Running { cell, id, response }) = self.take(id) {
            cell.deliver(id, Answer::Given(response));
        }
    }

    /// Drops what has arrived of the response, and tells the worker that none will come.
    pub fn fail(&self, id: u64) {
        if let Some(Running { cell, id, .. }) = self.take(id) {
            cell.deliver(id, Answer::Missing);
        }
    }

    fn take(&self, id: u64) -> Option<Running> {
        lock(&self.0).remove(&id)
    }
}
