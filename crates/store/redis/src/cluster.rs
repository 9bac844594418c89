//! Learns which shard of a Redis Cluster has which slots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use redis::ConnectionInfo;
use tokio::sync::watch;

use crate::connection::Connection;
use crate::endpoint::{SLOTS, parse_shards};

/// What the connections have learnt about a cluster.
pub struct Cluster {
    /// The nodes that a new connection contacts first.
    pub seeds: Vec<ConnectionInfo>,
    /// In the order of their first slots, which a failover doesn't change.
    pub primaries: Vec<ConnectionInfo>,
    pub shards: Shards,
}

/// Each slot's index in [`Cluster::primaries`]. It selects connections, not nodes. Workers read it
/// for every operation, without a lock.
#[derive(Clone)]
pub struct Shards(Arc<[AtomicU16]>);

impl Default for Shards {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU16::new(0)).collect())
    }
}

impl Shards {
    pub fn shard_for(&self, slot: u16) -> usize {
        self.0
            .get(usize::from(slot))
            .map_or(0, |shard| shard.load(Ordering::Relaxed).into())
    }

    /// Assigns each slot to its shard. `ranges` maps the first slot of each range to its shard.
    fn set(&self, ranges: &BTreeMap<u16, usize>) {
        for (slot, shard) in (0..).zip(self.0.iter()) {
            let index = ranges
                .range(..=slot)
                .next_back()
                .map_or(0, |(_, index)| *index);
            shard.store(u16::try_from(index).unwrap_or(u16::MAX), Ordering::Relaxed);
        }
    }
}

/// Asks for the slots and publishes them. After a failure, the next connection asks again.
pub async fn fetch_and_publish_slots(
    seeds: Vec<ConnectionInfo>,
    mut connection: Connection,
    publisher: watch::Sender<Cluster>,
) -> Option<()> {
    let reply = connection
        .query(redis::cmd("CLUSTER").arg("SLOTS"))
        .await
        .ok()?;

    let mut primaries = Vec::new();
    let mut shard_by_first_slot = BTreeMap::new();
    for shard in parse_shards(&reply, seeds.first()?)? {
        for slots in &shard.slots {
            shard_by_first_slot.insert(*slots.start(), primaries.len());
        }
        primaries.push(shard.primary);
    }

    publisher.send_modify(|cluster| {
        cluster.shards.set(&shard_by_first_slot);
        cluster.seeds = seeds;
        cluster.primaries = primaries;
    });
    Some(())
}
