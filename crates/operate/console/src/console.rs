//! What a console is started with, and what its pages share.

use std::sync::Arc;

use idempotency::config::Config;
use idempotency_records::audit::WriteAudit;
use idempotency_records::store::{MAX_ROUNDS, Store, StoreKind};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::decisions::Decisions;
use crate::outcome::{BatchReceipt, ChangeReceipt, KeptForm};
use crate::receipts::Receipts;
use crate::survey::Surveys;
use crate::traffic::{ReadStats, Traffic};

/// Stands for a record's trace id in [`Options::trace_url`].
pub const TRACE_ID: &str = "{trace_id}";

const MAX_CHANGE_RECEIPTS: usize = 1_000;
/// Each may have a thousand rows.
const MAX_BATCH_RECEIPTS: usize = 20;
/// Each may have a response, or a thousand IDs.
const MAX_KEPT_FORMS: usize = 100;

/// Returns the filter's configuration as it is now. The operator sees an error.
pub type LoadConfig = Box<dyn Fn() -> Result<Config, Box<dyn std::error::Error>> + Send + Sync>;

pub struct Options {
    pub store: Store,
    pub key_prefix: String,
    /// Without a configuration, records can be released and forgotten, but not resolved.
    pub config: Option<LoadConfig>,
    /// Without statistics, there is no chart.
    pub stats: Option<ReadStats>,
    /// The address of a trace, with [`TRACE_ID`].
    pub trace_url: Option<String>,
    pub audit: WriteAudit,
}

pub struct Console {
    pub store: Store,
    pub key_prefix: String,
    pub surveys: Surveys,
    pub traffic: Option<Arc<Traffic>>,
    pub audit: WriteAudit,
    pub decisions: Decisions,
    pub changes: Receipts<ChangeReceipt>,
    pub batches: Receipts<BatchReceipt>,
    /// By the addresses of their pages.
    pub forms: Receipts<KeptForm>,
    pub csrf_token: String,
    config: Option<LoadConfig>,
    trace_url: Option<String>,
}

impl Console {
    /// Builds the state that the pages share. With `options.stats`, it also starts the thread that
    /// samples Envoy's counters for the chart.
    pub fn start(options: Options, csrf_token: String) -> Self {
        let Options {
            mut store,
            key_prefix,
            config,
            stats,
            trace_url,
            audit,
        } = options;
        // The console may have the address from a file.
        if let Store::Redis(redis) = &mut store {
            redis.names.address = "the console's options";
        }
        let surveys = Surveys::new(store.clone(), key_prefix.clone());

        Self {
            store,
            key_prefix,
            surveys,
            traffic: stats.map(Traffic::start_sampling),
            audit,
            decisions: Decisions::default(),
            changes: Receipts::new(MAX_CHANGE_RECEIPTS),
            batches: Receipts::new(MAX_BATCH_RECEIPTS),
            forms: Receipts::new(MAX_KEPT_FORMS),
            csrf_token,
            config,
            trace_url,
        }
    }

    /// The store, with a timeout that all tries of a change share if SQLite is locked.
    pub fn store_for_changes(&self) -> Store {
        let mut store = self.store.clone();
        if let Store::Database { timeout, .. } = &mut store
            && self.store.kind() == StoreKind::Sqlite
        {
            *timeout /= MAX_ROUNDS;
        }
        store
    }

    /// Loads the configuration anew, which may read its file. An error says why there is none.
    pub fn load_config(&self) -> Result<Config, String> {
        let load = self
            .config
            .as_ref()
            .ok_or("Start the console with --config.")?;
        load().map_err(|why| format!("The configuration can't be read: {why}"))
    }

    pub fn link_to_trace(&self, trace_id: &str) -> Option<String> {
        if trace_id.is_empty() {
            return None;
        }
        let url = self.trace_url.as_ref()?;
        let trace_id = utf8_percent_encode(trace_id, NON_ALPHANUMERIC).to_string();
        Some(url.replace(TRACE_ID, &trace_id))
    }
}
