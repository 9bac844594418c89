//! Starts and stops the two threads: one for the store, and one for the service.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};

use idempotency_records::audit::WriteAudit;
use idempotency_records::store::Store;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::ledger::Ledger;
use crate::metrics::Metrics;
use crate::rules::Rules;
use crate::start_error::StartError;
use crate::warnings::{Warn, Warnings};
use crate::worker::{Links, Message, Worker};

pub struct Options {
    pub store: Store,
    /// The filter's configuration as JSON, because a `Config` can't pass to another thread.
    pub config: String,
    pub client: Client,
    pub metrics: Arc<Metrics>,
    pub audit: WriteAudit,
    pub warn: Warn,
}

/// Settles records until it is dropped. The drop gives up open status queries, and waits until a
/// change that is under way has its audit line.
pub struct Settler {
    outbox: Sender<Message>,
    is_stopping: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
    /// Its drop ends the thread of the status queries.
    _keep_running: oneshot::Sender<()>,
}

impl Settler {
    /// Starts both threads, and waits until the worker has loaded its rules. The store need not be
    /// up.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let Options {
            store,
            config,
            client,
            metrics,
            audit,
            warn,
        } = options;

        let (runtime, keep_running) = start_runtime().map_err(StartError::Thread)?;

        let (outbox, inbox) = mpsc::channel();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let links = Links {
            client,
            runtime,
            outbox: outbox.clone(),
            metrics,
            is_stopping: Arc::clone(&is_stopping),
        };

        // The worker sends why its rules can't be loaded, or closes the channel once they are.
        let (loaded, loading) = mpsc::channel();
        let work = move || match Rules::load(&config) {
            Ok(rules) => {
                let worker =
                    Worker::new(links, rules, Ledger::new(store, audit), Warnings::new(warn));
                drop(loaded);
                worker.run(&inbox);
            }
            Err(why) => {
                let _ = loaded.send(why);
            }
        };
        let worker = thread::Builder::new()
            .spawn(work)
            .map_err(StartError::Thread)?;

        match loading.recv() {
            Ok(why) => Err(StartError::Config(why)),
            Err(_) => Ok(Self {
                outbox,
                is_stopping,
                worker: Some(worker),
                _keep_running: keep_running,
            }),
        }
    }

    /// Uses this configuration from now on.
    pub fn follow(&self, config: &str) {
        let _ = self.outbox.send(Message::Configured(config.to_owned()));
    }

    /// Tells the worker to stop, without waiting for it.
    pub fn close(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.outbox.send(Message::Stop);
    }

    pub fn has_ended(&self) -> bool {
        self.worker.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Settler {
    fn drop(&mut self) {
        self.close();
        if let Some(worker) = self.worker.take() {
            let _ = worker.join();
        }
    }
}

/// Starts the thread that sends the status queries, which runs until the returned sender is
/// dropped. They need a thread of their own, because the stores' clients block.
fn start_runtime() -> io::Result<(Handle, oneshot::Sender<()>)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();

    let (keep_running, stopped) = oneshot::channel();
    thread::Builder::new().spawn(move || runtime.block_on(stopped))?;
    Ok((handle, keep_running))
}
