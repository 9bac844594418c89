//! The service within `run`: a thread that serves the Envoy beside it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{oneshot, watch};

use crate::admin::HealthSource;
use crate::server::{accept_filters, watch_store};
use crate::settings::Settings;
use crate::state::State;
use crate::store::Store;

/// Where Envoy calls the service.
pub enum Endpoint {
    Tcp(SocketAddr),
    Socket(PathBuf),
}

/// A service that runs until it is dropped. There is no other instance to which a filter could
/// move, so it retires no connection. Its host reports the health of a database.
pub struct Hosted {
    state: Arc<State>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Hosted {
    /// Returns once it listens at `endpoint`.
    pub fn start(endpoint: &Endpoint, store: Store, settings: Settings) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let state = Arc::new(State::new(settings, store));
        let served = Arc::clone(&state);

        runtime.block_on(async {
            let retire = watch::Sender::new(());
            match endpoint {
                Endpoint::Tcp(address) => {
                    let listener = TcpListener::bind(address).await?;
                    tokio::spawn(async move {
                        accept_filters(|| listener.accept(), &served, &retire).await;
                    });
                }
                Endpoint::Socket(path) => {
                    let listener = UnixListener::bind(path)?;
                    tokio::spawn(async move {
                        accept_filters(|| listener.accept(), &served, &retire).await;
                    });
                }
            }

            tokio::spawn(watch_store(Arc::clone(&state), watch::Sender::new(false)));
            Ok::<_, io::Error>(())
        })?;

        let (keep_running, stopped) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("idempotency-rpc".to_owned())
            .spawn(move || drop(runtime.block_on(stopped)))?;
        Ok(Self {
            state,
            thread: Some((keep_running, thread)),
        })
    }

    pub fn health(&self) -> Arc<dyn HealthSource> {
        Arc::clone(&self.state) as _
    }
}

impl Drop for Hosted {
    fn drop(&mut self) {
        if let Some((keep_running, thread)) = self.thread.take() {
            drop(keep_running);
            let _ = thread.join();
        }
    }
}
