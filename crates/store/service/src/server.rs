//! Accepts connections, and stops gracefully.
//!
//! A retired connection is about to close: it admits no new stream, and its streams are asked to
//! move to another.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::accept::accept;
use crate::connection::Socket;
use crate::metrics::Counted;
use crate::refusal::TOO_MANY_CONNECTIONS;
use crate::settings::Settings;
use crate::state::State;
use crate::store::Store;
use crate::{admin, connection, database, probe, risks};

/// Envoy may choose this instance again, and all instances may have lost the store. Each move then
/// costs a connection.
const DISMISSAL_PAUSE: Duration = Duration::from_secs(1);

/// Serves the filter on `listener`, and probes and metrics on `admin`. After `stop`, it returns
/// when the last stream has left.
///
/// It expects a runtime with one thread. The futures are boxed so that the service is compiled in
/// this crate, which `cargo install` optimizes, and not in the command.
pub fn serve<'a>(
    listener: TcpListener,
    admin: Option<TcpListener>,
    store: Store,
    settings: Settings,
    stop: BoxFuture<'a, ()>,
) -> BoxFuture<'a, ()> {
    Box::pin(serve_until(listener, admin, store, settings, stop))
}

/// Runs the future of [`serve`]. Tokio's event loop is generic too, so it is compiled where it is
/// called.
pub fn block_on(runtime: &Runtime, service: BoxFuture<'_, ()>) {
    runtime.block_on(service);
}

/// Serves until `stop` completes and the drain time has passed, then retires all connections and
/// waits for them to close.
async fn serve_until(
    listener: TcpListener,
    admin: Option<TcpListener>,
    store: Store,
    settings: Settings,
    stop: BoxFuture<'_, ()>,
) {
    let state = Arc::new(State::new(settings, store));
    let mut background = JoinSet::new();
    // Each connection holds a receiver. A send retires them all, and `closed` waits for the last.
    let connections = watch::Sender::new(());
    let has_lost_store = watch::Sender::new(false);

    background.spawn(retire_while_store_is_lost(
        has_lost_store.subscribe(),
        connections.clone(),
    ));
    background.spawn(watch_store(Arc::clone(&state), has_lost_store));
    if let Store::Database(engine) = &state.store {
        background.spawn(database::log_health(engine.clone()));
    }
    if let Some(admin) = admin {
        background.spawn(admin::serve_probes(admin, Arc::clone(&state) as _));
    }

    let drain = async {
        stop.await;
        state.is_stopping.store(true, Ordering::Relaxed);
        log::info!(
            "stopping: not ready, and still serving for {:?}",
            state.settings.drain_time
        );
        sleep(state.settings.drain_time).await;
    };
    tokio::select! {
        () = accept_filters(|| listener.accept(), &state, &connections) => {}
        () = drain => {}
    }

    connections.send_replace(());
    connections.closed().await;
    log::info!("stopped");
}

/// Watches the store's health and risks for as long as the service runs.
pub(crate) async fn watch_store(state: Arc<State>, has_lost_store: watch::Sender<bool>) {
    match &state.store {
        Store::Redis(redis) => {
            tokio::join!(
                probe::watch(&state, redis, has_lost_store),
                risks::watch(&state, redis)
            );
        }
        Store::Database(engine) => database::watch(&state, engine, has_lost_store).await,
    }
}

/// Accepts and serves connections up to their limit, and never returns. Each connection holds a
/// receiver of `connections` until it has closed.
pub(crate) async fn accept_filters<S: Socket, A, F: Future<Output = io::Result<(S, A)>>>(
    next: impl Fn() -> F,
    state: &Arc<State>,
    connections: &watch::Sender<()>,
) {
    loop {
        let (socket, _) = accept(&next).await;
        let Some(counted) = Counted::increment_below(
            &state.metrics.connections,
            state.settings.limits.connections,
        ) else {
            state.metrics.report_refusal(&TOO_MANY_CONNECTIONS);
            continue;
        };

        let served = connection::serve(socket, Arc::clone(state), connections.subscribe());
        tokio::spawn(async move {
            served.await;
            drop(counted);
        });
    }
}

/// Asks the filters to move for as long as the store is lost. If another instance still reaches it,
/// the requests there see no outage, and would take over the leases that can't be renewed here.
async fn retire_while_store_is_lost(
    mut has_lost_store: watch::Receiver<bool>,
    connections: watch::Sender<()>,
) {
    while has_lost_store.wait_for(|is_lost| *is_lost).await.is_ok() {
        connections.send_replace(());
        sleep(DISMISSAL_PAUSE).await;
    }
}
