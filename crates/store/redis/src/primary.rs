//! The connection to a primary, which holds the reply to a write back until `min_replicas` replicas
//! have the write.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use idempotency::store::redis::script::{COMPACT_SCRIPTS, SCRIPTS};
use idempotency::store::redis::service::NOT_WRITTEN;
use redis::aio::ConnectionLike;
use redis::cluster_async::Connect;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionInfo, IntoConnectionInfo, Pipeline, RedisFuture,
    RedisResult, Value,
};
use tokio::sync::Mutex;

use crate::barrier::{self, Verdict};
use crate::context::Context;
use crate::node::{Node, nonce_of, word_of};
use crate::warnings::Topic;
use crate::{KEY_WORD, RETRY_INTERVAL, SCRIPT_WORD, shortage};

/// The replies that don't wait for the replicas. None of them lets a request run, or tells an owner
/// that its write is stored. An error in their place would hide the record, and
/// `on_store_error: allow` would run its request again. An upload must go on too, so that the
/// primary can replay its response; the last part waits for all.
const UNAWAITED_REPLIES: [&[u8]; 15] = [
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
    b"noted",
    b"not_noted",
];

// The cluster client passes no state to the connections that it opens. Each context that uses it
// has a thread of its own.
thread_local!(static CLUSTER_CONTEXT: RefCell<Option<Arc<Context>>> = RefCell::default());

/// Gives `context` to the connections that the cluster client opens on this thread.
pub fn set_cluster_context(context: &Arc<Context>) {
    CLUSTER_CONTEXT.set(Some(Arc::clone(context)));
}

#[derive(Clone)]
pub struct Primary {
    pub node: Node,
    /// `None` if `min_replicas` is 0.
    replication: Option<Arc<Replication>>,
}

/// The barriers of one connection: its waits until the replicas have all writes so far. They run
/// one at a time, and each covers all replies that arrived before it began.
struct Replication {
    context: Arc<Context>,
    server: ConnectionInfo,
    /// The number of the latest barrier that has begun.
    begun: AtomicU64,
    /// The number of the latest barrier that the replicas have passed. Whoever holds the lock runs
    /// the next one.
    passed: Mutex<u64>,
}

impl Primary {
    pub fn new(context: &Arc<Context>, node: Node, server: ConnectionInfo) -> Self {
        let replication = Replication {
            context: Arc::clone(context),
            server,
            begun: AtomicU64::new(0),
            passed: Mutex::new(0),
        };
        Self {
            node,
            replication: (context.min_replicas > 0).then(|| Arc::new(replication)),
        }
    }
}

impl Replication {
    /// Sends a filter's script, and holds back a reply that confirms a write until enough replicas
    /// have the write. Answers `NOREPLICAS` instead if they don't confirm it, or are known to be
    /// missing.
    async fn request(&self, node: &mut Node, command: &Cmd, key: &[u8]) -> RedisResult<Value> {
        // During a shortage, refuse the claim of a new key without writing it. It would block its
        // key until it is released, and releases are slow in an outage. The result of an
        // unprotected request has no record either, but must be written: it keeps the retries from
        // running.
        if shortage::exists(&self.context, &self.server)
            && is_claim(command)
            && node
                .req_packed_command(redis::cmd("EXISTS").arg(key))
                .await?
                == Value::Int(0)
        {
            self.warn_of_shortage();
            return redis::parse_redis_value(format!("-{NOT_WRITTEN}\r\n").as_bytes());
        }

        let reply = node.req_packed_command(command).await?;
        if !must_wait(&reply) {
            return Ok(reply);
        }

        // Any barrier that begins from now on covers this reply.
        let begun_before = self.begun.load(Relaxed);
        let mut passed = self.passed.lock().await;
        if *passed > begun_before {
            return Ok(reply);
        }
        if shortage::exists(&self.context, &self.server) {
            return self.warn_and_refuse();
        }

        // Yield, so that this barrier also covers the other replies of the same read from the
        // socket.
        tokio::task::yield_now().await;
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        // If the barrier fails or this future is cancelled, dropping `pending` begins a shortage.
        let mut pending = PendingBarrier {
            replication: self,
            key,
            is_answered: false,
        };
        let verdict = barrier::wait_for_replicas(&self.context, node, key).await?;
        pending.is_answered = true;

        match verdict {
            Verdict::Replicated => {
                *passed = number;
                return Ok(reply);
            }
            // The filter reads the cause in this text, and tries again after a redirect.
            Verdict::NoWrite(error) => return no_replicas_reply(error.code().unwrap_or_default()),
            Verdict::NoWait(error) => {
                let server = self.server.addr();
                self.context.warnings.warn(
                    Topic::Wait,
                    format_args!("{server} refuses WAIT; an ACL user needs +wait: {error}"),
                );
            }
            Verdict::TooFewReplicas => {}
        }

        shortage::begin(&self.context, &self.server, key, Duration::ZERO);
        self.warn_and_refuse()
    }

    fn warn_and_refuse(&self) -> RedisResult<Value> {
        self.warn_of_shortage();
        no_replicas_reply("too few")
    }

    fn warn_of_shortage(&self) {
        let server = self.server.addr();
        let count = self.context.min_replicas;
        self.context.warnings.warn(
            Topic::Replicas,
            format_args!(
                "too few replicas of {server} confirm its writes in time ({count} required): new keys are refused"
            ),
        );
    }
}

/// Begins a shortage if a barrier is given up, as when its command times out. The delay lets a
/// stall of the primary pass.
struct PendingBarrier<'a> {
    replication: &'a Replication,
    key: &'a [u8],
    is_answered: bool,
}

impl Drop for PendingBarrier<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            let Replication {
                context, server, ..
            } = self.replication;
            shortage::begin(context, server, self.key, RETRY_INTERVAL);
        }
    }
}

/// Whether the command calls one of this version's claim scripts. Another version's claim is not
/// recognized, so in a shortage it is written, refused and released.
fn is_claim(command: &Cmd) -> bool {
    let Some(called) = word_of(command, SCRIPT_WORD) else {
        return false;
    };

    [SCRIPTS.claim, COMPACT_SCRIPTS.claim]
        .iter()
        .any(|script| called == script.sha1.as_bytes() || called == script.source.as_bytes())
}

/// Whether a reply must be held back until the replicas have its write.
///
/// A script's reply is an array of the nonce, the time and then its word. What is not an array is
/// an error to the filter, and need not wait.
fn must_wait(reply: &Value) -> bool {
    match reply.as_sequence() {
        Some([_, _, Value::BulkString(word), ..]) => !UNAWAITED_REPLIES.contains(&word.as_slice()),
        Some(_) => true,
        None => false,
    }
}

/// Builds a `NOREPLICAS` reply, the error of `min-replicas-to-write`. To the filter, the command
/// may have run, and the cluster client doesn't repeat it.
fn no_replicas_reply(cause: &str) -> RedisResult<Value> {
    redis::parse_redis_value(
        format!("-NOREPLICAS {cause} (no confirmation by the replicas)\r\n").as_bytes(),
    )
}

impl Connect for Primary {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let server = info.into_connection_info()?;
            let context = CLUSTER_CONTEXT.with_borrow(Clone::clone);
            let context = context
                .ok_or_else(|| io::Error::other("the cluster client runs on a foreign thread"))?;

            let node = Node::open_in_cluster(&context, &server, &config).await?;
            Ok(Self::new(&context, node, server))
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
        commands: &'a Pipeline,
        skip: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.node.req_packed_commands(commands, skip, count)
    }

    fn get_db(&self) -> i64 {
        self.node.get_db()
    }
}
