//! The service within `run`: a thread that serves one Envoy on a Unix socket.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use idempotency_sql_store::Engine;
use tokio::net::UnixListener;
use tokio::sync::{oneshot, watch};

use crate::accept::accept;
use crate::connection;
use crate::settings::{Limits, Settings};
use crate::state::State;
use crate::store::Store;

/// A service that runs until it is dropped. The drop waits for its thread to end.
pub struct Local(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Local {
    /// Starts the thread that serves `socket`. There is no token, so the socket belongs in a
    /// private folder.
    pub fn start(socket: &Path, engine: Engine) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = runtime.block_on(async { UnixListener::bind(socket) })?;

        let (keep_running, stopped) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("idempotency-rpc".to_owned())
            .spawn(move || {
                runtime.spawn(accept_filters(listener, engine));
                // This returns when `keep_running` is dropped.
                let _ = runtime.block_on(stopped);
            })?;

        Ok(Self(Some((keep_running, thread))))
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some((keep_running, thread)) = self.0.take() {
            drop(keep_running);
            let _ = thread.join();
        }
    }
}

/// Serves each connection to the socket, and never retires one for its age.
async fn accept_filters(listener: UnixListener, engine: Engine) {
    // There is no other instance to which a filter could move.
    let settings = Settings {
        key_prefix: String::new(),
        store_digest: String::new(),
        tokens: Vec::new(),
        drain_time: Duration::ZERO,
        max_connection_age: Duration::MAX,
        limits: Limits::default(),
    };
    let state = Arc::new(State::new(settings, Store::Database(engine)));
    let never_stop = watch::Sender::new(());

    loop {
        let (socket, _) = accept(|| listener.accept()).await;
        tokio::spawn(connection::serve(
            socket,
            Arc::clone(&state),
            never_stop.subscribe(),
        ));
    }
}
