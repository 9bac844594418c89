//! A per-test Redis Cluster of three primaries with one replica each.

use std::net::SocketAddr;
use std::ops::Range;

use idempotency::config::{KeyPolicy, load};
use idempotency::http::headers::{HeaderBlock, RequestHead};
use idempotency::request::key::{StoreKey, parse_key};
use idempotency::request::scope::{ScopeValues, resolve_scope};
use serde_json::Value;

use crate::port::Port;
use crate::record::NoAttributes;
use crate::wait::{PATIENCE, eventually, poll_until, wait_until};
use crate::{Redis, RedisServer, all_at_once, unique_key};

pub const SHARDS: usize = 3;
pub const SLOTS: usize = 16_384;

/// `nodes[0..3]` begin as primaries, `nodes[3..6]` as their replicas.
pub struct RedisCluster {
    pub nodes: Vec<Redis>,
    ids: Vec<String>,
    /// The cluster bus ports.
    _buses: Vec<Port>,
}

impl RedisCluster {
    /// `arguments` are those of each `redis-server`.
    pub async fn start(arguments: &[&str]) -> RedisCluster {
        let buses: Vec<Port> = (0..2 * SHARDS).map(|_| Port::new()).collect();
        let nodes = all_at_once(buses.iter().map(async |bus| {
            // A dead shard fails only its own keys. The timeout must outlast stalls of a busy
            // machine, or all nodes would look dead.
            let bus = bus.number().to_string();
            let own = [
                "--cluster-enabled",
                "yes",
                "--cluster-port",
                &bus,
                "--cluster-node-timeout",
                "3000",
                "--cluster-require-full-coverage",
                "no",
                "--cluster-replica-validity-factor",
                "0",
                "--cluster-allow-replica-migration",
                "no",
                "--repl-diskless-sync-delay",
                "0",
            ];
            Redis::start_with(&[&own[..], arguments].concat()).await
        }))
        .await;

        let mut ids = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            ids.push(node.ask(&["CLUSTER", "MYID"]).await);
            ok(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1)).await;
            if at < SHARDS {
                let (first, after) = (at * SLOTS / SHARDS, (at + 1) * SLOTS / SHARDS);
                ok(
                    node,
                    &format!("CLUSTER ADDSLOTSRANGE {first} {}", after - 1),
                )
                .await;
            }
            if at > 0 {
                let meet = format!(
                    "CLUSTER MEET 127.0.0.1 {} {}",
                    node.addr().port(),
                    buses[at].number()
                );
                ok(&nodes[0], &meet).await;
            }
        }

        let cluster = RedisCluster {
            nodes,
            ids,
            _buses: buses,
        };
        for node in &cluster.nodes {
            for line in [
                "cluster_known_nodes:6",
                "cluster_slots_assigned:16384",
                "cluster_state:ok",
            ] {
                node.wait_reply("CLUSTER INFO", line).await;
            }
        }

        for shard in 0..SHARDS {
            ok(
                &cluster.nodes[SHARDS + shard],
                &format!("CLUSTER REPLICATE {}", cluster.ids[shard]),
            )
            .await;
        }
        cluster.wait_replicas().await;
        cluster
    }

    /// Waits until all replicas are in sync and known to every node.
    pub async fn wait_replicas(&self) {
        for replica in &self.nodes {
            if !replica.command("ROLE").await.contains("master") {
                replica
                    .wait_reply("INFO replication", "master_link_status:up")
                    .await;
            }
        }

        for node in &self.nodes {
            eventually("every node knows the replicas", async || {
                let replicas = node.command("CLUSTER NODES").await.matches("slave").count();
                replicas == SHARDS
            })
            .await;
        }
    }

    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Redis::addr).collect()
    }

    /// Returns the node that serves a slot.
    pub async fn owner_of(&self, slot: usize) -> usize {
        poll_until(PATIENCE, "somebody serves the slot", async || {
            for (at, node) in self.nodes.iter().enumerate() {
                if !node.answers().await {
                    continue;
                }
                // Use each primary's own view of its slots.
                let nodes = node.command("CLUSTER NODES").await;
                let own = nodes.lines().find(|line| line.contains("myself,master"));
                if own.is_some_and(|line| has_slot(line, slot)) {
                    return Some(at);
                }
            }
            None
        })
        .await
    }

    /// How many keys each node has.
    pub async fn keys(&self) -> Vec<usize> {
        all_at_once(
            self.nodes
                .iter()
                .map(async |node| node.ask(&["DBSIZE"]).await.parse().unwrap()),
        )
        .await
    }

    /// Starts migrating a slot. `from` replies ASK for missing keys, and `to` replies MOVED without
    /// ASKING.
    pub async fn begin_move(&self, slot: usize, from: usize, to: usize) {
        ok(
            &self.nodes[to],
            &format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.ids[from]),
        )
        .await;
        ok(
            &self.nodes[from],
            &format!("CLUSTER SETSLOT {slot} MIGRATING {}", self.ids[to]),
        )
        .await;
    }

    /// Moves a slot's keys and completes the migration.
    pub async fn end_move(&self, slot: usize, from: usize, to: usize) {
        let port = self.nodes[to].addr().port();
        loop {
            let reply = self.nodes[from]
                .command(&format!("CLUSTER GETKEYSINSLOT {slot} 100"))
                .await;
            let keys: Vec<&str> = reply
                .lines()
                .filter(|line| line.starts_with("idem:"))
                .collect();
            if keys.is_empty() {
                break;
            }

            let moved = self.nodes[from]
                .command(&format!(
                    "MIGRATE 127.0.0.1 {port} \"\" 0 5000 KEYS {}",
                    keys.join(" ")
                ))
                .await;
            assert!(
                moved.starts_with("+OK") || moved.starts_with("+NOKEY"),
                "{moved}"
            );
        }

        for node in [to, from] {
            ok(
                &self.nodes[node],
                &format!("CLUSTER SETSLOT {slot} NODE {}", self.ids[to]),
            )
            .await;
        }
    }
}

/// Maps idempotency keys to hash slots.
#[derive(Clone)]
pub struct Slots {
    scope: ScopeValues,
    policy: KeyPolicy,
}

impl Slots {
    /// Uses the configuration's first rule, whose scope must be constant.
    pub fn under(plugin: &Value) -> Slots {
        let config = load(plugin.to_string().as_bytes()).unwrap();
        let headers = HeaderBlock::from_pairs([(":method", "POST")]);
        let head = RequestHead {
            headers: &headers,
            attributes: &NoAttributes,
        };
        let rule = &config.rules[0];
        Slots {
            scope: resolve_scope(rule, &head).unwrap(),
            policy: rule.key.clone(),
        }
    }

    pub fn shard_for(&self, key: &str) -> usize {
        let key = parse_key([key.as_bytes()], &self.policy).unwrap().unwrap();
        let store_key = StoreKey::derive("", &self.scope, &key);
        slot_of(format!("idem:{}", store_key.hex()).as_bytes())
    }

    /// Returns the key's shard before any migration.
    pub fn shard_of(&self, key: &str) -> usize {
        let slot = self.shard_for(key);
        (0..SHARDS)
            .find(|shard| slot < (shard + 1) * SLOTS / SHARDS)
            .unwrap()
    }

    /// A new key in one of these slots.
    pub fn key_in(&self, slots: &Range<usize>) -> String {
        std::iter::repeat_with(unique_key)
            .find(|key| slots.contains(&self.shard_for(key)))
            .unwrap()
    }
}

/// The slot of a key without a hash tag.
pub fn slot_of(key: &[u8]) -> usize {
    usize::from(crc16::State::<crc16::XMODEM>::calculate(key)) % SLOTS
}

async fn ok(node: &Redis, command: &str) {
    let reply = node.command(command).await;
    assert!(reply.starts_with("+OK"), "{command}: {reply}");
}

/// Whether a CLUSTER NODES line lists the slot, apart from migrations.
fn has_slot(line: &str, slot: usize) -> bool {
    line.split_whitespace()
        .skip(8)
        .filter(|word| !word.starts_with('['))
        .any(|word| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            (first.parse().unwrap()..=last.parse().unwrap()).contains(&slot)
        })
}

/// A cluster without replicas, for tests that block.
pub fn three_primaries() -> Vec<RedisServer> {
    let buses: Vec<Port> = (0..3).map(|_| Port::new()).collect();
    let node = |bus: &Port| {
        let options =
            "--cluster-enabled yes --cluster-node-timeout 2000 --cluster-require-full-coverage no";
        let bus = bus.number().to_string();
        RedisServer::start_with(
            &options
                .split(' ')
                .chain(["--cluster-port", &bus])
                .collect::<Vec<_>>(),
        )
    };
    let nodes: Vec<RedisServer> = buses.iter().map(node).collect();

    let ranges = [(0, 5460), (5461, 10922), (10923, 16383)];
    for ((node, bus), (first, last)) in nodes.iter().zip(&buses).zip(ranges) {
        node.command(&[
            "CLUSTER",
            "ADDSLOTSRANGE",
            &first.to_string(),
            &last.to_string(),
        ]);
        let port = node.addr().port().to_string();
        let bus = bus.number().to_string();
        nodes[0].command(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]);
    }

    for node in &nodes {
        wait_until(PATIENCE, "the cluster is whole", || {
            let info = node.command(&["CLUSTER", "INFO"]);
            let is_whole =
                info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:3");
            (is_whole && info.contains("cluster_slots_ok:16384")).then_some(())
        });
    }
    nodes
}
