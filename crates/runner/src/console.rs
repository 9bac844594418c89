//! The console of `run --console`, on a thread of its own.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use idempotency::config;
use idempotency_console::{Listener, Options, WriteAudit};
use idempotency_records::store::Store;
use tokio::sync::oneshot;

use crate::admin::Admin;
use crate::error::Error;
use crate::network;
use crate::options::DatabaseOptions;
use crate::plugin::Plugin;
use crate::redis::Redis;

/// How long a page waits for a database.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A console that has its port, and waits for Envoy.
pub struct ReservedConsole {
    listener: Listener,
    store: Store,
    key_prefix: String,
}

/// A console that serves. Its drop waits for the changes that are under way, so that each gets its audit line.
pub struct Console {
    pub url: String,
    /// The configuration that Envoy runs with, as JSON, because a `Config` can't pass to another thread.
    config: Arc<Mutex<String>>,
    /// Its drop stops the console.
    open: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl ReservedConsole {
    pub fn bind(
        address: SocketAddr,
        redis: Option<&Redis>,
        database: Option<&DatabaseOptions>,
        plugin: &Plugin,
    ) -> Result<Self, Error> {
        let in_redis = redis.map(|redis| Store::Redis(Box::new(redis.store.clone())));
        let in_database = database
            .map(|database| Store::Database { location: database.location.clone(), timeout: TIMEOUT });
        let (Some(store), Some(settings)) = (in_redis.or(in_database), plugin.config.redis()) else {
            return Err(Error::usage(
                "--console can't read the records in Envoy's memory: add --store records.db",
            ));
        };
        let listener = Listener::bind(address, None, Vec::new())
            .map_err(|error| network::unavailable("--console", address, &error))?;
        // A reload can't change the prefix.
        Ok(Self { listener, store, key_prefix: settings.key_prefix.clone() })
    }

    pub fn open(self, plugin: &Plugin, admin: Admin, audit: WriteAudit) -> io::Result<Console> {
        let Self { listener, store, key_prefix } = self;
        let config = Arc::new(Mutex::new(plugin.json.clone()));
        let current = Arc::clone(&config);
        let load = move || {
            let json = current.lock().unwrap_or_else(PoisonError::into_inner).clone();
            config::load(json.as_bytes()).map_err(|errors| errors.to_string())
        };
        let stats = move || admin.stats_text("idempotency").map_err(|_| "it doesn't answer".to_owned());
        let options = Options {
            store,
            key_prefix,
            config: Some(Box::new(load)),
            stats: Some(Box::new(stats)),
            trace_url: None,
            audit,
        };
        let (url, (open, closed), (serves, serving)) =
            (listener.url.clone(), oneshot::channel(), mpsc::channel());
        let stop = async move {
            let _ = serves.send(());
            closed.await
        };
        let thread = thread::Builder::new().spawn(move || listener.serve(options, stop))?;
        if serving.recv().is_err() {
            return Err(thread
                .join()
                .ok()
                .and_then(Result::err)
                .unwrap_or_else(|| io::ErrorKind::Other.into()));
        }
        Ok(Console { url, config, open: Some(open), thread: Some(thread) })
    }
}

impl Console {
    /// Call it when Envoy has taken this configuration.
    pub fn follow(&self, plugin: &Plugin) {
        self.config.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&plugin.json);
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
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
