//! `run --settle`: asks the service what became of failed requests, and stores its answers. It has
//! its own thread, and queues its warnings for the supervisor's.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use idempotency_records::audit::WriteAudit;
use idempotency_records::store::Store;
use idempotency_settle::{Client, Endpoint, Metrics, Options, Secret, Settler, StartError};

use crate::Error;

/// A settler that has passed its checks, and waits for Envoy.
pub struct PreparedSettle {
    client: Client,
    store: Store,
}

pub struct Settle {
    pub settler: Settler,
    pub metrics: Arc<Metrics>,
    /// The settler limits how often it warns.
    pub warnings: Receiver<String>,
}

impl PreparedSettle {
    pub fn new(endpoint: &Endpoint, store: Store) -> Result<Self, Error> {
        let client =
            Secret::from_environment().and_then(|secret| Client::new(endpoint.clone(), secret));
        Ok(Self {
            client: client.map_err(|why| Error::usage(format!("--settle: {why}")))?,
            store,
        })
    }

    /// Starts the settler's thread with this configuration.
    pub fn start(self, json: &str, audit: WriteAudit) -> Result<Settle, StartError> {
        let metrics = Arc::new(Metrics::default());
        let (sender, warnings) = mpsc::channel();

        let settler = Settler::start(Options {
            store: self.store,
            config: json.to_owned(),
            client: self.client,
            metrics: Arc::clone(&metrics),
            audit,
            warn: Box::new(move |text| drop(sender.send(format!("--settle: {text}")))),
        })?;

        Ok(Settle {
            settler,
            metrics,
            warnings,
        })
    }
}
