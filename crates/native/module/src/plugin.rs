//! One configuration of the filter: opens its workers, and sends their callouts on Envoy's main
//! thread.

use std::sync::Arc;

use idempotency::config::{self, StoreConfig};
use idempotency::request::native_attributes::check_attributes;
use idempotency_redis_client::Redis;

use crate::clock::Pace;
use crate::host::Envoy;
use crate::metrics::Metrics;
use crate::running_callouts::RunningCallouts;
use crate::tasks::MAX_PER_CALLBACK;
use crate::worker_cell::WorkerCell;
use crate::{abi, ticker};

/// One configuration of the filter.
pub struct Plugin {
    cells: Vec<Arc<WorkerCell>>,
    pub callouts: RunningCallouts,
}

impl Plugin {
    /// Creates a worker per Envoy thread. Runs on the main thread. An error is a message for the
    /// operator.
    pub fn open(envoy: abi::Config, name: &str, json: &[u8]) -> Result<Self, String> {
        // Each worker loads its own configuration, because sharing would need locks.
        let load =
            || config::load(json).map_err(|errors| format!("configuration refused:\n{errors}"));
        let config = load()?;
        let metrics =
            Metrics::define(envoy, &config).ok_or("the native module needs Envoy 1.39 or newer")?;
        check_attributes(&config).map_err(|error| error.to_string())?;
        config.log_diagnostics();

        let redis = match &config.store {
            StoreConfig::SharedData(_) => None,
            StoreConfig::Redis(store) => {
                let opened = store.server.as_ref().map(Redis::open).transpose();
                opened.map_err(|error| error.to_string())?
            }
        };

        let mut cells = Vec::new();
        for number in 0..abi::get_concurrency() {
            let pace = Arc::new(Pace::default());
            let host = Envoy::new(
                envoy,
                u64::from(number),
                metrics.clone(),
                Arc::clone(&pace),
                redis.clone(),
            );
            cells.push(WorkerCell::open(host, pace, load()?, name)?);
        }
        ticker::register_and_start(&cells)?;

        Ok(Self {
            cells,
            callouts: RunningCallouts::default(),
        })
    }

    /// Returns the cell for a new filter, or `None` outside Envoy's worker threads.
    pub fn cell_of(&self, filter: abi::Filter) -> Option<Arc<WorkerCell>> {
        // SAFETY: Envoy has just passed the filter.
        let index = unsafe { abi::http_filter_get_worker_index(filter) };
        self.cells.get(index as usize).cloned()
    }

    /// Sends callouts of the worker with this number, and continues its tasks. Only the main thread
    /// may call it.
    pub fn on_main_thread(&self, envoy: abi::Config, number: u64) {
        let Some(cell) = usize::try_from(number)
            .ok()
            .and_then(|number| self.cells.get(number))
        else {
            return;
        };

        let callouts = cell.with(|worker| worker.host().take_callouts(MAX_PER_CALLBACK));
        // Adding no task still continues the pending ones.
        cell.add_tasks(|_| {});

        for callout in callouts.unwrap_or_default() {
            self.callouts.start(envoy, cell, &callout);
        }
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        for cell in &self.cells {
            cell.shut_down();
        }
    }
}
