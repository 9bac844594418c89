//! Lets one waiting request at a time try a cluster that is down. Each try costs a claim and a
//! release, so the store's load would otherwise grow with the number of waiting requests.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Timestamp;

pub const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// No request waits for a cluster whose turn has been free for this long.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The clusters that are down, as far as this worker knows.
#[derive(Debug, Default)]
pub struct Outages {
    next_try_by_cluster: BTreeMap<Vec<u8>, Timestamp>,
}

impl Outages {
    pub fn mark_down(&mut self, cluster: &[u8], now: Timestamp) {
        if self.next_try_by_cluster.contains_key(cluster) {
            return;
        }

        self.next_try_by_cluster
            .retain(|_, next_try| now.since(*next_try) < FORGET_AFTER);
        self.next_try_by_cluster
            .insert(cluster.to_vec(), now.after(RETRY_INTERVAL));
    }

    /// Lets all requests go that wait for this cluster.
    pub fn mark_up(&mut self, cluster: &[u8]) {
        self.next_try_by_cluster.remove(cluster);
    }

    /// Returns whether a waiting request may try the cluster now.
    pub fn take_turn(&mut self, cluster: &[u8], now: Timestamp) -> bool {
        let Some(next_try) = self.next_try_by_cluster.get_mut(cluster) else {
            return true;
        };
        if now < *next_try {
            return false;
        }

        *next_try = now.after(RETRY_INTERVAL);
        true
    }
}
