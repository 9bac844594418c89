//! Remembers which primaries have too few replicas, and watches for their return.
//!
//! A shortage outlives the connection that found it, because a timeout replaces that connection. It only saves waits and writes: no
//! reply counts as replicated because there is none.

use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionInfo, RedisResult};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::barrier::{self, Verdict};
use crate::context::Context;
use crate::node::Node;
use crate::{LOOK_AGAIN, PATIENCE, PAUSE, lock};

pub fn exists(context: &Context, server: &ConnectionInfo) -> bool {
    let all = lock(&context.shortages);
    !all.is_empty()
        && all
            .get(&server.addr().to_string())
            .is_some_and(|begin| *begin <= Instant::now())
}

/// Begins a shortage after `delay`, unless the replicas answer before. `key` is any key of this server.
pub fn begin(context: &Arc<Context>, server: &ConnectionInfo, key: &[u8], delay: Duration) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    let (address, begin) = (server.addr().to_string(), Instant::now() + delay);
    let mut all = lock(&context.shortages);
    let is_watched = all.contains_key(&address);
    all.entry(address.clone())
        .and_modify(|known| *known = begin.min(*known))
        .or_insert(begin);
    drop(all);
    if !is_watched {
        let (context, server, key) = (Arc::clone(context), server.clone(), key.to_vec());
        runtime.spawn(async move {
            // After an error nothing is known, and the next write finds out.
            let _ = watch(&context, &server, &key).await;
            lock(&context.shortages).remove(&address);
        });
    }
}

/// Returns when the shortage is over. It has a connection of its own, because `WAIT` would hold up the replays.
async fn watch(context: &Arc<Context>, server: &ConnectionInfo, key: &[u8]) -> RedisResult<()> {
    loop {
        // After a failover the address leads to the new primary, while an open connection stays with the old one.
        let mut node = timeout(PATIENCE, Node::open(context, server))
            .await
            .map_err(std::io::Error::from)??;
        let opened_at = Instant::now();
        while opened_at.elapsed() < LOOK_AGAIN {
            let asked_at = Instant::now();
            let verdict = timeout(PATIENCE, barrier::pass(context, &mut node, key)).await;
            match verdict.map_err(std::io::Error::from)?? {
                // An idle Redis ends `WAIT` up to 100 ms late, and counts the replicas that have answered by then.
                Verdict::Replicated if asked_at.elapsed() > context.wait_limit.get() => {}
                Verdict::Replicated | Verdict::NoWrite(_) => return Ok(()),
                Verdict::TooFewReplicas => {}
                Verdict::NoWait(_) => sleep(PAUSE).await,
            }
        }
    }
}
