//! `/healthz`, `/readyz` and `/metrics` of `run --admin-listen`, on a thread of their own.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;

use envoy_admin::Admin;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use idempotency_settle::{Metrics, PROMETHEUS};
use idempotency_store_service::{HealthSource, serve_probes};

use crate::Error;
use crate::process::network;

const EARLIER_SETTINGS: &str = "idempotency_run_earlier_settings";

/// The probe endpoints. They answer until the process ends, or a [`Closing`] is dropped.
#[derive(Clone)]
pub struct Probes {
    pub address: SocketAddr,
    state: Arc<State>,
}

/// Frees the port when it is dropped, for another start in this process.
pub struct Closing(pub Probes);

struct Server {
    abort: AbortHandle,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    server: Mutex<Option<Server>>,
    /// It is set when Envoy serves clients, with the admin interface whose metrics are passed on.
    admin: OnceLock<Option<Admin>>,
    leaves_out_envoy: AtomicBool,
    has_earlier_settings: AtomicBool,
    settle: OnceLock<Arc<Metrics>>,
    /// It doesn't keep the store open.
    store_service: OnceLock<Weak<dyn HealthSource>>,
    awaits_login: AtomicBool,
    lacks_jwks: AtomicBool,
    is_stopping: AtomicBool,
}

impl Probes {
    /// Opens the port, and answers probes on a new thread. `/readyz` fails until `set_ready` is
    /// called.
    pub fn start(address: SocketAddr) -> Result<Self, Error> {
        Self::serve(address)
            .map_err(|error| network::unavailable("--admin-listen", address, &error))
    }

    /// Opens the port, and starts the thread that answers the probes.
    fn serve(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let probes = Self {
            address: listener.local_addr()?,
            state: Arc::default(),
        };

        // One scrape at a time keeps Envoy's main thread free.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .enable_all()
            .build()?;
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        let (served, abort) = abortable(serve_probes(listener, Arc::clone(&probes.state) as _));
        let thread = std::thread::Builder::new().spawn(move || {
            let _ = runtime.block_on(served);
            runtime.shutdown_background();
        })?;

        if let Ok(mut server) = probes.state.server.lock() {
            *server = Some(Server { abort, thread });
        }
        Ok(probes)
    }

    pub fn set_has_jwks(&self) {
        self.state.lacks_jwks.store(false, Ordering::Relaxed);
    }

    pub fn set_ready(&self, admin: Option<Admin>, lacks_jwks: bool) {
        self.state.lacks_jwks.store(lacks_jwks, Ordering::Relaxed);
        let admin = admin.filter(|_| !self.state.leaves_out_envoy.load(Ordering::Relaxed));
        let _ = self.state.admin.set(admin);
    }

    /// For an Envoy that Prometheus scrapes itself, and would otherwise count twice.
    pub fn leave_out_envoy(&self) {
        self.state.leaves_out_envoy.store(true, Ordering::Relaxed);
    }

    /// Sets whether Envoy serves with other settings than those in the files.
    pub fn set_has_earlier_settings(&self, has: bool) {
        self.state
            .has_earlier_settings
            .store(has, Ordering::Relaxed);
    }

    pub fn add_metrics(&self, settle: &Arc<Metrics>) {
        let _ = self.state.settle.set(Arc::clone(settle));
    }

    pub fn set_awaits_login(&self, awaits: bool) {
        self.state.awaits_login.store(awaits, Ordering::Relaxed);
    }

    /// Adds the readiness and the metrics of a store service.
    pub fn add_store_service(&self, service: &Arc<dyn HealthSource>) {
        let _ = self.state.store_service.set(Arc::downgrade(service));
    }

    pub fn set_stopping(&self) {
        self.state.is_stopping.store(true, Ordering::Relaxed);
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        if let Ok(mut server) = self.0.state.server.lock()
            && let Some(Server { abort, thread }) = server.take()
        {
            abort.abort();
            let _ = thread.join();
        }
    }
}

impl HealthSource for State {
    /// Returns why `/readyz` fails, if it does. As in the store service, a later outage of the
    /// store or the issuer is no reason.
    fn not_ready_reason(&self) -> Option<&'static str> {
        if self.is_stopping.load(Ordering::Relaxed) {
            return Some("stopping");
        }
        if self.admin.get().is_none() {
            return Some("Envoy has not started yet");
        }
        if self.awaits_login.load(Ordering::Relaxed) {
            return Some("the store has not accepted the password yet: the log says why");
        }
        let service = self.store_service.get().and_then(Weak::upgrade);
        if service.is_some_and(|service| service.not_ready_reason().is_some()) {
            return Some("the store has not accepted a write yet: the log says why");
        }
        self.lacks_jwks
            .load(Ordering::Relaxed)
            .then_some("the issuer has given no keys yet")
    }

    fn metrics(&self) -> BoxFuture<'_, Option<(&'static str, String)>> {
        Box::pin(async {
            let mut text = match self.admin.get()? {
                Some(admin) => scrape(admin.clone()).await?,
                None => String::new(),
            };
            let has_earlier = u8::from(self.has_earlier_settings.load(Ordering::Relaxed));
            text += &format!("# TYPE {EARLIER_SETTINGS} gauge\n{EARLIER_SETTINGS} {has_earlier}\n");

            if let Some(service) = self.store_service.get().and_then(Weak::upgrade)
                && let Some((_, more)) = service.metrics().await
            {
                // That line belongs to OpenMetrics, and Envoy writes the format of Prometheus.
                text.push_str(more.trim_end_matches("# EOF\n"));
            }
            if let Some(settle) = self.settle.get() {
                text.push_str(&settle.text());
            }
            Some((PROMETHEUS, text))
        })
    }
}

/// A scrape whose client has left is skipped, so that the queue is no longer than the open connections.
async fn scrape(admin: Admin) -> Option<String> {
    let (sender, text) = tokio::sync::oneshot::channel();
    tokio::task::spawn_blocking(move || {
        if !sender.is_closed() {
            let _ = sender.send(admin.prometheus());
        }
    });

    text.await.ok()?.ok()
}
