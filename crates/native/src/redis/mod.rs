//! The Redis client thread, shared by all workers of a configuration.
//!
//! The library encodes commands, retries them and interprets replies. This module only transports them. A separate task
//! connects at startup and then at most every [`PAUSE`], so a waiting command can time out.

mod cluster;
mod line;
mod lookup;
mod node;
mod place;
mod sentinel;
mod tls;
mod warnings;

use std::io::Write as _;
use std::thread;
use std::time::Duration;

use idempotency::config::ServerConfig;
use idempotency::store::redis::resp::{push_bulk, push_length};
use idempotency::store::redis::slot::slot_of;
use redis::{Cmd, RedisResult, Value};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::cluster::{Cluster, Shards};
use self::line::{Line, Loss};
use self::place::{Connection, Place};

/// The connect timeout, including server discovery.
const PATIENCE: Duration = Duration::from_secs(2);
/// The minimum interval between connection attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// The most connections to a cluster. Each serves one shard if possible, since a hung shard blocks the whole connection.
const CLUSTER_LINES: usize = 16;
/// The positions of the key and the nonce in the call of a script.
const KEY_WORD: usize = 3;
const NONCE_WORD: usize = 4;

/// The result of a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply, as RESP.
    Reply(Vec<u8>),
    /// No reply arrived in time. The command may have run.
    Missing,
    /// There was no connection in time. The command has not run, and never will.
    Unsent,
}

pub type OnOutcome = Box<dyn FnOnce(Outcome) + Send>;

/// A pending command. Its callback always runs.
struct Order {
    command: Cmd,
    size: usize,
    slot: u16,
    deadline: Instant,
    /// What is true if nothing else happens.
    outcome: Outcome,
    on_outcome: Option<OnOutcome>,
}

impl Drop for Order {
    fn drop(&mut self) {
        if let Some(on_outcome) = self.on_outcome.take() {
            on_outcome(std::mem::replace(&mut self.outcome, Outcome::Missing));
        }
    }
}

/// A handle to the Redis thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub struct Redis {
    orders: UnboundedSender<Order>,
    shards: Shards,
}

impl Redis {
    /// Starts the thread, which connects. An error is a message for the operator.
    pub fn open(server: &ServerConfig) -> Result<Self, String> {
        let (place, hosts) = Place::of(server)?;
        let (orders, inbox) = unbounded_channel();
        let shards = Shards::default();
        let serve = serve(place, hosts, inbox, shards.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let thread = thread::Builder::new().name("idempotency-redis".to_owned());
        let thread = runtime.and_then(|runtime| thread.spawn(move || runtime.block_on(serve)));
        thread.map_err(|error| format!("no thread for Redis: {error}"))?;
        Ok(Self { orders, shards })
    }

    /// Returns 0 for a single server, and until the cluster's slots are known.
    pub fn shard_of(&self, slot: u16) -> usize {
        self.shards.of(slot)
    }

    pub fn send(&self, words: &[impl AsRef<[u8]>], timeout: Duration, on_outcome: OnOutcome) {
        let size = words.iter().map(|word| word.as_ref().len()).sum();
        let mut command = Cmd::with_capacity(words.len(), size);
        for word in words {
            command.arg(word.as_ref());
        }
        let slot = words.get(KEY_WORD).map_or(0, |key| slot_of(key.as_ref()));
        let (deadline, outcome, on_outcome) = (Instant::now() + timeout, Outcome::Unsent, Some(on_outcome));
        // If the thread has exited, dropping the order runs its callback.
        let _ = self.orders.send(Order { command, size, slot, deadline, outcome, on_outcome });
    }
}

async fn serve(place: Place, hosts: Vec<String>, mut orders: UnboundedReceiver<Order>, shards: Shards) {
    tls::set_configured_hosts(hosts);
    let (cluster, known) = watch::channel(Cluster { seeds: Vec::new(), primaries: Vec::new(), shards });
    let mut lines = vec![Line::open(place, cluster.clone())];
    while let Some(order) = orders.recv().await {
        let Cluster { seeds, primaries, shards } = &*known.borrow();
        let missing = lines.len()..CLUSTER_LINES.min(primaries.len());
        lines.extend(missing.map(|_| Line::open(Place::Cluster(seeds.clone()), cluster.clone())));
        // The first connection stands in for one that is still opening, but not for one that failed: its shard may hang.
        let own = lines.get(shards.of(order.slot) % CLUSTER_LINES).filter(|line| line.has_opened());
        if let Some(line) = own.or(lines.first()) {
            tokio::spawn(carry(order, line.clone()));
        }
    }
}

async fn carry(mut order: Order, mut line: Line) {
    let (deadline, mut used) = (order.deadline, None);
    let reply = async {
        loop {
            let (number, mut connection) =
                line.connection(used).await.filter(|_| Instant::now() < deadline)?;
            used = Some(number);
            order.outcome = Outcome::Missing;
            let reply = connection.ask(&order.command).await;
            let is_elsewhere = reply.as_ref().is_err_and(|error| error.redirect_node().is_some());
            if !is_elsewhere || matches!(connection, Connection::Cluster(_)) {
                return Some(reply);
            }
            // The server is a cluster node and did not run the command. Reconnect in cluster mode.
            order.outcome = Outcome::Unsent;
            line.report(number, Loss::Cluster);
        }
    };
    let reply = timeout_at(deadline, reply).await;
    let loss = match &reply {
        Err(_) => Some(Loss::TimedOut(order.size)),
        Ok(Some(Err(error))) if error.is_timeout() => Some(Loss::TimedOut(order.size)),
        Ok(Some(Err(error))) if error.code() == Some("READONLY") => Some(Loss::ReadOnly),
        Ok(Some(Err(error))) if error.is_cluster_error() => Some(Loss::Cluster),
        Ok(Some(Err(error))) if error.is_unrecoverable_error() => Some(Loss::Dead),
        Ok(_) => None,
    };
    if let (Some(number), Some(loss)) = (used, loss) {
        line.report(number, loss);
    }
    if let Some(reply) = reply.ok().flatten().and_then(encode) {
        order.outcome = Outcome::Reply(reply);
    }
}

/// The reply as RESP; `None` if there was none.
fn encode(reply: RedisResult<Value>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match reply {
        Ok(value) => encode_value(&value, &mut bytes)?,
        // An error without a code comes from the client, not from a server.
        Err(error) => {
            let detail = error.detail().unwrap_or_default().replace(['\r', '\n'], " ");
            write!(bytes, "-{} {detail}\r\n", error.code()?).ok()?;
        }
    }
    Some(bytes)
}

/// Returns `None` for reply types that this filter's commands never produce.
#[allow(clippy::wildcard_enum_match_arm, reason = "the crate may add kinds of values")]
fn encode_value(value: &Value, out: &mut Vec<u8>) -> Option<()> {
    match value {
        Value::Nil => out.extend_from_slice(b"$-1\r\n"),
        Value::Int(number) => write!(out, ":{number}\r\n").ok()?,
        Value::BulkString(bytes) => push_bulk(out, bytes),
        Value::Array(values) => {
            push_length(out, b'*', values.len());
            values.iter().try_for_each(|value| encode_value(value, out))?;
        }
        Value::SimpleString(text) => write!(out, "+{text}\r\n").ok()?,
        Value::Okay => out.extend_from_slice(b"+OK\r\n"),
        _ => return None,
    }
    Some(())
}
