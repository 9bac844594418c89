//! The console of `run --console`, on a thread of its own.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};

use envoy_admin::{Admin, Stats};
use idempotency::config;
use idempotency_console::{Listener, Options};
use idempotency_records::audit::WriteAudit;
use idempotency_records::store::Store;
use tokio::sync::oneshot;

use crate::Error;
use crate::process::network;

/// A console that has its port, and waits for Envoy.
pub struct ReservedConsole {
    listener: Listener,
    store: Store,
}

/// A console that serves. Its drop waits for the changes that are under way, so that each gets its
/// audit line.
pub struct Console {
    pub url: String,
    /// The configuration that Envoy runs with, as JSON, because a `Config` can't pass to another
    /// thread.
    config: Arc<Mutex<String>>,
    /// Dropping this sender stops the console.
    open: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl ReservedConsole {
    pub fn bind(address: SocketAddr, store: Store) -> Result<Self, Error> {
        let listener = Listener::bind(address, None, Vec::new())
            .map_err(|error| network::unavailable("--console", address, &error))?;
        Ok(Self { listener, store })
    }

    /// Starts the console on its own thread, and waits until it serves or has failed.
    pub fn start(
        self,
        json: &str,
        key_prefix: &str,
        admin: Admin,
        audit: WriteAudit,
    ) -> io::Result<Console> {
        let Self { listener, store } = self;

        let config = Arc::new(Mutex::new(json.to_owned()));
        let current = Arc::clone(&config);
        let load = move || {
            let json = current
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone();
            config::load(json.as_bytes()).map_err(|errors| errors.to_string().into())
        };
        let stats = move || {
            admin
                .try_stats("idempotency")
                .map(Stats::into_map)
                .map_err(|_| "it doesn't answer".into())
        };
        let options = Options {
            store,
            key_prefix: key_prefix.to_owned(),
            config: Some(Box::new(load)),
            stats: Some(Box::new(stats)),
            trace_url: None,
            audit,
        };

        let url = listener.url.clone();
        let (open, closed) = oneshot::channel();
        let (started_tx, started_rx) = mpsc::channel();
        // The console first polls this future when it serves. If it fails before that, the sender
        // is dropped, and `recv` below fails.
        let stop = async move {
            let _ = started_tx.send(());
            closed.await
        };

        let thread = thread::Builder::new().spawn(move || listener.serve(options, stop))?;
        if started_rx.recv().is_err() {
            return match thread.join() {
                Ok(Err(error)) => Err(error),
                Ok(Ok(())) | Err(_) => Err(io::ErrorKind::Other.into()),
            };
        }

        Ok(Console {
            url,
            config,
            open: Some(open),
            thread: Some(thread),
        })
    }
}

impl Console {
    /// Gives the console a configuration that Envoy has taken.
    pub fn set_config(&self, json: &str) {
        json.clone_into(&mut self.config.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Closes the port. Changes that are under way go on.
    pub fn close(&mut self) {
        self.open = None;
    }

    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.close();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
