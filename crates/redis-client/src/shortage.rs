//! Remembers which primaries have too few replicas, and watches for their return.
//!
//! A shortage outlives the connection that found it, because a timeout replaces that connection. It only saves waits and writes: no
//! reply counts as replicated because there is none.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use redis::{ConnectionInfo, RedisResult};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::barrier::{self, Verdict};
use crate::node::Node;
use crate::{LOOK_AGAIN, PATIENCE, PAUSE};

thread_local! {
    /// When the shortage of each watched address begins.
    static SHORTAGES: RefCell<HashMap<String, Instant>> = RefCell::default();
}

pub fn exists(server: &ConnectionInfo) -> bool {
    SHORTAGES.with_borrow(|all| {
        !all.is_empty() && all.get(&server.addr().to_string()).is_some_and(|begin| *begin <= Instant::now())
    })
}

/// Begins a shortage after `delay`, unless the replicas answer before. `key` is any key of this server.
pub fn begin(server: &ConnectionInfo, key: &[u8], min_replicas: u32, delay: Duration) {
    let Ok(runtime) = Handle::try_current() else { return };
    let (address, begin) = (server.addr().to_string(), Instant::now() + delay);
    let is_watched = SHORTAGES.with_borrow_mut(|all| {
        let is_watched = all.contains_key(&address);
        all.entry(address.clone()).and_modify(|known| *known = begin.min(*known)).or_insert(begin);
        is_watched
    });
    if !is_watched {
        let (server, key) = (server.clone(), key.to_vec());
        runtime.spawn(async move {
            // After an error nothing is known, and the next write finds out.
            let _ = watch(&server, &key, min_replicas).await;
            SHORTAGES.with_borrow_mut(|all| all.remove(&address));
        });
    }
}

/// Returns when the shortage is over. It has a connection of its own, because `WAIT` would hold up the replays.
async fn watch(server: &ConnectionInfo, key: &[u8], min_replicas: u32) -> RedisResult<()> {
    loop {
        // After a failover the address leads to the new primary, while an open connection stays with the old one.
        let mut node = timeout(PATIENCE, Node::open(server)).await.map_err(std::io::Error::from)??;
        let opened_at = Instant::now();
        while opened_at.elapsed() < LOOK_AGAIN {
            let asked_at = Instant::now();
            let verdict = timeout(PATIENCE, barrier::pass(&mut node, key, min_replicas)).await;
            match verdict.map_err(std::io::Error::from)?? {
                // An idle Redis ends `WAIT` up to 100 ms late, and counts the replicas that have answered by then.
                Verdict::Replicated if asked_at.elapsed() > barrier::time_limit() => {}
                Verdict::Replicated | Verdict::NoWrite(_) => return Ok(()),
                Verdict::TooFewReplicas => {}
                Verdict::NoWait(_) => sleep(PAUSE).await,
            }
        }
    }
}
