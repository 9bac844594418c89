//! Remembers which primaries have too few replicas, and watches for their return. A shortage is the
//! time in which fewer than `min_replicas` replicas confirm a primary's writes.
//!
//! A shortage outlives the connection that found it, because a timeout replaces that connection.
//! Remembering it only saves waits and writes: a reply never counts as replicated merely because no
//! shortage is known.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionInfo, RedisResult};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::barrier::{self, Verdict};
use crate::context::Context;
use crate::node::Node;
use crate::{CONNECT_TIMEOUT, POLL_INTERVAL, RETRY_INTERVAL, lock};

/// Whether this server is known to have too few replicas.
pub fn exists(context: &Context, server: &ConnectionInfo) -> bool {
    let shortages = lock(&context.shortages);
    if shortages.is_empty() {
        return false;
    }

    let begins_at = shortages.get(&server.addr().to_string());
    begins_at.is_some_and(|begins_at| *begins_at <= Instant::now())
}

/// Marks a server as short of replicas from `delay` on, and spawns a task that removes the mark
/// once they answer. `key` is any key of this server.
pub fn begin(context: &Arc<Context>, server: &ConnectionInfo, key: &[u8], delay: Duration) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    let address = server.addr().to_string();
    let begins_at = Instant::now() + delay;

    let mut shortages = lock(&context.shortages);
    if let Some(known) = shortages.get_mut(&address) {
        // A task watches this server already.
        *known = begins_at.min(*known);
        return;
    }
    shortages.insert(address.clone(), begins_at);
    drop(shortages);

    let context = Arc::clone(context);
    let server = server.clone();
    let key = key.to_vec();
    runtime.spawn(async move {
        // After an error nothing is known, and the next write finds out.
        let _ = wait_for_recovery(&context, &server, &key).await;
        lock(&context.shortages).remove(&address);
    });
}

/// Repeats barriers until the replicas pass one in time, or the server refuses the write. It has a
/// connection of its own, because `WAIT` would hold up the replays.
async fn wait_for_recovery(
    context: &Arc<Context>,
    server: &ConnectionInfo,
    key: &[u8],
) -> RedisResult<()> {
    loop {
        // After a failover the address leads to the new primary, while an open connection stays
        // with the old one.
        let mut node = timeout(CONNECT_TIMEOUT, Node::open(context, server))
            .await
            .map_err(std::io::Error::from)??;
        let opened_at = Instant::now();

        while opened_at.elapsed() < POLL_INTERVAL {
            let asked_at = Instant::now();
            let verdict = timeout(
                CONNECT_TIMEOUT,
                barrier::wait_for_replicas(context, &mut node, key),
            )
            .await;
            match verdict.map_err(std::io::Error::from)?? {
                // An idle Redis ends `WAIT` up to 100 ms late, and counts the replicas that have
                // answered by then.
                Verdict::Replicated if asked_at.elapsed() > context.wait_limit.get() => {}
                Verdict::Replicated | Verdict::NoWrite(_) => return Ok(()),
                Verdict::TooFewReplicas => {}
                Verdict::NoWait(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }
}
