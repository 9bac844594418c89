//! The connection to a primary, which holds the reply to a write back until `min_replicas` replicas have the write.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS};
use idempotency::store::redis::service::NOT_WRITTEN;
use redis::aio::ConnectionLike;
use redis::cluster_async::Connect;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisFuture, RedisResult, Value,
};
use tokio::sync::Mutex;

use crate::barrier::{self, Verdict};
use crate::node::{Node, nonce_of, word_of};
use crate::warnings::{Topic, warn};
use crate::{KEY_WORD, PAUSE, SCRIPT_WORD, shortage};

/// The replies that don't wait: with them nothing runs, and no owner takes a write for stored. An error in their place would hide the
/// record, and `on_store_error: allow` would run its request again. An upload must go on too, so that the primary can replay
/// its response; the last part waits for all.
const READS: [&[u8]; 13] = [
    b"in_flight",
    b"completed",
    b"large",
    b"failed",
    b"abandoned",
    b"unreadable",
    b"part",
    b"changed",
    b"late",
    b"memory",
    b"unknown",
    b"received",
    b"no_outcome",
];

thread_local!(static MIN_REPLICAS: Cell<u32> = Cell::default());

/// Applies `min_replicas` to the connections that this thread opens.
pub fn prepare_thread(min_replicas: u32) {
    MIN_REPLICAS.set(min_replicas);
}

#[derive(Clone)]
pub struct Primary {
    pub node: Node,
    /// `None` if no reply waits.
    replication: Option<Arc<Replication>>,
}

/// The barriers of one connection. They run one at a time, and each covers all replies that arrived before it began.
struct Replication {
    server: ConnectionInfo,
    min_replicas: u32,
    /// The number of the latest barrier that has begun.
    begun: AtomicU64,
    /// The number of the latest barrier that the replicas have passed. Whoever holds the lock runs the next one.
    passed: Mutex<u64>,
}

impl Primary {
    pub fn new(node: Node, server: ConnectionInfo) -> Self {
        let min_replicas = MIN_REPLICAS.get();
        let replication =
            Replication { server, min_replicas, begun: AtomicU64::new(0), passed: Mutex::new(0) };
        Self { node, replication: (min_replicas > 0).then(|| Arc::new(replication)) }
    }
}

impl Replication {
    async fn request(&self, node: &mut Node, command: &Cmd, key: &[u8]) -> RedisResult<Value> {
        // A claim that gets no answer blocks its key until it is released, and releases are slow in an outage. The result of an
        // unprotected request has no record either, but must be written: it keeps the retries from running.
        if shortage::exists(&self.server)
            && is_claim(command)
            && node.req_packed_command(redis::cmd("EXISTS").arg(key)).await? == Value::Int(0)
        {
            self.warn_of_shortage();
            return redis::parse_redis_value(format!("-{NOT_WRITTEN}\r\n").as_bytes());
        }
        let reply = node.req_packed_command(command).await?;
        if !must_wait(&reply) {
            return Ok(reply);
        }
        let earlier = self.begun.load(Relaxed);
        let mut passed = self.passed.lock().await;
        if *passed > earlier {
            return Ok(reply);
        }
        if shortage::exists(&self.server) {
            return self.too_few_replicas();
        }
        // The other replies of the same read from the socket join this barrier.
        tokio::task::yield_now().await;
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        let mut unanswered = Unanswered(Some((self, key)));
        let verdict = barrier::pass(node, key, self.min_replicas).await?;
        unanswered.0 = None;
        match verdict {
            Verdict::Replicated => {
                *passed = number;
                return Ok(reply);
            }
            // The filter reads the cause in this text, and tries again after a redirect.
            Verdict::NoWrite(error) => return refusal(error.code().unwrap_or_default()),
            Verdict::NoWait(error) => {
                let server = self.server.addr();
                warn(Topic::Wait, format_args!("{server} refuses WAIT; an ACL user needs +wait: {error}"));
            }
            Verdict::TooFewReplicas => {}
        }
        shortage::begin(&self.server, key, self.min_replicas, Duration::ZERO);
        self.too_few_replicas()
    }

    fn too_few_replicas(&self) -> RedisResult<Value> {
        self.warn_of_shortage();
        refusal("too few")
    }

    fn warn_of_shortage(&self) {
        let (server, count) = (self.server.addr(), self.min_replicas);
        warn(
            Topic::Replicas,
            format_args!(
                "too few replicas of {server} confirm its writes in time ({count} required): new keys are refused"
            ),
        );
    }
}

/// Begins a shortage if a barrier is given up, as when its command times out. The delay lets a stall of the primary pass.
struct Unanswered<'a>(Option<(&'a Replication, &'a [u8])>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some((replication, key)) = self.0 {
            shortage::begin(&replication.server, key, replication.min_replicas, PAUSE);
        }
    }
}

/// Knows only this version's scripts. Another version's claim is written, refused and released.
fn is_claim(command: &Cmd) -> bool {
    let names =
        [SCRIPTS.claim, COMPACT_SCRIPTS.claim].map(|script| [script.sha1, script.source].map(str::as_bytes));
    word_of(command, SCRIPT_WORD).is_some_and(|script| names.as_flattened().contains(&script))
}

/// A script's reply has the nonce, the time and then its word. Any other reply is an error to the filter.
fn must_wait(reply: &Value) -> bool {
    match reply.as_sequence() {
        Some([_, _, Value::BulkString(word), ..]) => !READS.contains(&word.as_slice()),
        other => other.is_some(),
    }
}

/// The error of `min-replicas-to-write`. To the filter, the command may have run, and the cluster client doesn't repeat it.
fn refusal(cause: &str) -> RedisResult<Value> {
    redis::parse_redis_value(format!("-NOREPLICAS {cause} (no confirmation by the replicas)\r\n").as_bytes())
}

impl Connect for Primary {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let server = info.into_connection_info()?;
            Ok(Self::new(Node::open_in_cluster(&server, &config).await?, server))
        })
    }
}

impl ConnectionLike for Primary {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        if let Some(replication) = &self.replication
            && nonce_of(command).is_some()
            && let Some(key) = word_of(command, KEY_WORD)
        {
            return Box::pin(replication.request(&mut self.node, command, key));
        }
        self.node.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        all: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.node.req_packed_commands(all, skip, count)
    }

    fn get_db(&self) -> i64 {
        self.node.get_db()
    }
}
