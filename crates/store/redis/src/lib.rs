//! Finds and reaches Redis, for the native module, the store service and the record commands.
//!
//! [`Redis`] is a thread that many workers share. The library encodes commands, retries them and
//! interprets replies; the thread only transports them. A separate task connects at startup and
//! then at most every 100 ms, so a waiting command can time out. [`blocking`] has the same
//! connections for a command that runs once.

#![forbid(unsafe_code)]

mod access;
mod barrier;
pub mod blocking;
mod cluster;
mod connection;
mod connection_slot;
mod context;
pub mod endpoint;
mod lookup;
mod node;
mod primary;
mod reply;
mod request;
mod sentinel;
mod shortage;
mod start_error;
mod tls;
mod tls_error;
mod tls_socket;
mod topology;
mod url;
mod wait_limit;
mod warnings;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use idempotency::config::ServerConfig;
use idempotency::store::redis::slot::slot_of;
pub use idempotency_transport::tls::TlsFault;
use redis::Cmd;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub use self::access::{Access, Role};
use self::cluster::{Cluster, Shards};
use self::connection_slot::ConnectionSlot;
use self::context::Context;
pub use self::request::{OnOutcome, Outcome};
use self::request::{Request, execute};
pub use self::start_error::StartError;
pub use self::tls::Certificates;
pub use self::tls_error::tls_faults;
use self::topology::Topology;
pub use self::url::{RedisUrl, UrlError};

/// The connect timeout, including server discovery.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval for DNS and Sentinels. A replaced primary may still accept writes, which
/// are lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The most connections to a cluster. Each serves one shard if possible, since a hung shard blocks
/// the whole connection.
const MAX_CLUSTER_CONNECTIONS: usize = 16;
/// The positions of the script, the key and the nonce among the words of `EVAL script 1 key nonce
/// …`. The nonce is a number that the script's reply repeats.
const SCRIPT_WORD: usize = 1;
const KEY_WORD: usize = 3;
const NONCE_WORD: usize = 4;

/// A handle to the Redis thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub struct Redis {
    requests: UnboundedSender<Request>,
    shards: Shards,
}

impl Redis {
    /// Starts the thread for the native module's settings.
    pub fn open(server: &ServerConfig) -> Result<Self, StartError> {
        Self::start(Access::from_config(server)?, server.min_replicas)
    }

    /// Starts the thread, which connects.
    ///
    /// A write of the filter's scripts is answered only when `min_replicas` replicas have it. If
    /// they are late, its outcome is the error `NOREPLICAS` or [`Outcome::Missing`].
    pub fn start(access: Access, min_replicas: u32) -> Result<Self, StartError> {
        let topology = Topology::from_access(&access).ok_or(StartError::NoAddress)?;
        let (requests, inbox) = unbounded_channel();
        let shards = Shards::default();
        let context = Context::new(&access, min_replicas);
        let serving = serve(context, topology, inbox, shards.clone());

        spawn_thread(serving).map_err(StartError::Thread)?;
        Ok(Self { requests, shards })
    }

    /// Returns the index of the shard that has this slot: 0 for a single server, and until the
    /// cluster's slots are known.
    pub fn shard_of(&self, slot: u16) -> usize {
        self.shards.shard_for(slot)
    }

    /// Sends a filter's command. `on_outcome` is called exactly once, usually on the Redis thread.
    pub fn send(&self, words: &[impl AsRef<[u8]>], timeout: Duration, on_outcome: OnOutcome) {
        self.submit(words, Instant::now() + timeout, Some(timeout), on_outcome);
    }

    /// Sends a command of the program itself, such as a health check, and waits for its outcome on
    /// any runtime. Its timeout doesn't change how long writes wait for replicas.
    pub async fn probe(&self, words: &[impl AsRef<[u8]>], timeout: Duration) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        let deadline = Instant::now() + timeout;
        let on_outcome = Box::new(|outcome| drop(sender.send(outcome)));
        self.submit(words, deadline, None, on_outcome);

        outcome.await.unwrap_or(Outcome::Missing)
    }

    /// Passes a command to the Redis thread. Only a filter's command has a `timeout`, from which
    /// the wait for replicas is derived.
    fn submit(
        &self,
        words: &[impl AsRef<[u8]>],
        deadline: Instant,
        timeout: Option<Duration>,
        on_outcome: OnOutcome,
    ) {
        let size = words.iter().map(|word| word.as_ref().len()).sum();
        let mut command = Cmd::with_capacity(words.len(), size);
        for word in words {
            command.arg(word.as_ref());
        }

        let slot = words.get(KEY_WORD).map_or(0, |key| slot_of(key.as_ref()));

        // If the thread has exited, dropping the request runs its callback.
        let _ = self.requests.send(Request {
            command,
            size,
            slot,
            timeout,
            deadline,
            outcome: Outcome::Unsent,
            on_outcome: Some(on_outcome),
        });
    }

    /// Whether Redis, or any node of a cluster, runs a script within `timeout`.
    pub async fn is_reachable(&self, timeout: Duration) -> bool {
        let outcome = self.probe(&["EVAL", "return 1", "0"], timeout).await;
        matches!(outcome, Outcome::Reply(reply) if reply == b":1\r\n")
    }
}

/// Runs a task on a new thread with a runtime of its own.
fn spawn_thread(task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    thread::Builder::new()
        .name("idempotency-redis".to_owned())
        .spawn(move || runtime.block_on(task))?;
    Ok(())
}

/// Passes each request to the connection of its shard, until the last [`Redis`] handle is dropped.
async fn serve(
    context: Arc<Context>,
    topology: Topology,
    mut requests: UnboundedReceiver<Request>,
    shards: Shards,
) {
    primary::set_cluster_context(&context);
    let (cluster, known) = watch::channel(Cluster {
        seeds: Vec::new(),
        primaries: Vec::new(),
        shards,
    });
    let mut connection_slots = vec![ConnectionSlot::open(&context, topology, cluster.clone())];

    while let Some(request) = requests.recv().await {
        if context.min_replicas > 0
            && node::nonce_of(&request.command).is_some()
            && let Some(timeout) = request.timeout
        {
            context.wait_limit.note_timeout(timeout);
        }

        let Cluster {
            seeds,
            primaries,
            shards,
        } = &*known.borrow();
        while connection_slots.len() < MAX_CLUSTER_CONNECTIONS.min(primaries.len()) {
            let topology = Topology::Cluster(seeds.clone());
            connection_slots.push(ConnectionSlot::open(&context, topology, cluster.clone()));
        }

        // Use the first connection until the shard's own has opened once. After that, never fall
        // back to it: the shard may hang, and would block that connection too.
        let index = shards.shard_for(request.slot) % MAX_CLUSTER_CONNECTIONS;
        let of_shard = connection_slots
            .get(index)
            .filter(|connection_slot| connection_slot.has_opened());
        if let Some(connection_slot) = of_shard.or(connection_slots.first()) {
            tokio::spawn(execute(request, connection_slot.clone()));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
