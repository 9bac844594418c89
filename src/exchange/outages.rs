//! Lets one waiting request at a time try a cluster that is down. Each try costs a claim and a
//! release, so the store's load would otherwise grow with the number of waiting requests.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Timestamp;

pub const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// If no try has failed for this long, the latest ones are probably running.
const QUIET_TIME: Duration = Duration::from_millis(600);
/// No request waits for a cluster whose turn has been free for this long.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The clusters that are down, as far as this worker knows.
#[derive(Debug, Default)]
pub struct Outages {
    by_cluster: BTreeMap<Vec<u8>, Outage>,
}

#[derive(Debug)]
struct Outage {
    last_failure: Timestamp,
    next_try: Timestamp,
}

impl Outages {
    pub fn mark_down(&mut self, cluster: &[u8], now: Timestamp) {
        if let Some(outage) = self.by_cluster.get_mut(cluster) {
            outage.last_failure = now;
            return;
        }

        self.by_cluster
            .retain(|_, outage| now.since(outage.next_try) < FORGET_AFTER);
        let outage = Outage {
            last_failure: now,
            next_try: now.after(RETRY_INTERVAL),
        };
        self.by_cluster.insert(cluster.to_vec(), outage);
    }

    /// Lets all requests go that wait for this cluster.
    pub fn mark_up(&mut self, cluster: &[u8]) {
        self.by_cluster.remove(cluster);
    }

    pub fn has_just_failed(&self, cluster: &[u8], now: Timestamp) -> bool {
        let outage = self.by_cluster.get(cluster);
        outage.is_some_and(|outage| now.since(outage.last_failure) < QUIET_TIME)
    }

    /// Returns whether a waiting request may try the cluster now.
    pub fn take_turn(&mut self, cluster: &[u8], now: Timestamp) -> bool {
        let Some(outage) = self.by_cluster.get_mut(cluster) else {
            return true;
        };
        if now < outage.next_try {
            return false;
        }

        outage.next_try = now.after(RETRY_INTERVAL);
        true
    }
}
