//! The Redis of an overload test, one server or a cluster, and the records in it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use idempotency::config::{Config, load};
use idempotency::http::headers::{HeaderBlock, RequestHead};
use idempotency::request::key::{StoreKey, parse_key};
use idempotency::request::scope::resolve_scope;
use testkit::record::{NoAttributes, PREFIX};
use testkit::redis_cluster::{SHARDS, SLOTS, slot_of};
use testkit::*;

use super::service::Payment;

/// Lists each in-flight record with the milliseconds that are left of its lease.
///
/// The positions in a compact record are those of [`idempotency::store::redis::compact`].
const IN_FLIGHT: &str = "
    local time, found = redis.call('TIME'), {}
    local function lease_of(name)
        if redis.call('TYPE', name).ok == 'hash' then
            local record = redis.call('HMGET', name, 'state', 'lease_until')
            return record[1] == 'in_flight' and record[2]
        elseif redis.call('GETRANGE', name, 2, 2) == 'i' then
            local record = redis.call('GET', name)
            local text_bytes, texts = struct.unpack('>H', record, 69)
            return (struct.unpack('>d', record, texts + text_bytes))
        end
    end
    for _, name in ipairs(redis.call('KEYS', '*')) do
        local lease_until = lease_of(name)
        if lease_until then
            table.insert(found, string.format('%s %.0f', name, lease_until - time[1] * 1000 - time[2] / 1000))
        end
    end
    return table.concat(found, '\\n')";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Embedded,
    Server,
    /// Primaries without replicas: a shard that hangs is not replaced.
    Cluster,
}

pub struct Storage {
    /// None for the embedded store.
    pub nodes: Vec<Redis>,
    /// The addresses of the nodes at the near end of the wire.
    pub over_wire: Vec<SocketAddr>,
    /// Its one rule has the scope of the testbed's rules.
    config: Config,
    /// Keeps the ports reserved on which the nodes of a cluster talk to each other.
    _buses: Vec<Port>,
}

impl Storage {
    pub async fn start(kind: Kind, wire: &mut Wire) -> Storage {
        let buses: Vec<Port> = (0..SHARDS)
            .filter(|_| kind == Kind::Cluster)
            .map(|_| Port::new())
            .collect();
        let nodes = match kind {
            Kind::Embedded => vec![],
            Kind::Server => vec![Redis::start().await],
            Kind::Cluster => all_at_once(buses.iter().map(start_shard)).await,
        };
        let over_wire: Vec<_> = nodes
            .iter()
            .map(|node| wire.forward_to(node.addr()))
            .collect();
        if kind == Kind::Cluster {
            join(&nodes, &buses, &over_wire).await;
        }
        let config = load(default_plugin().to_string().as_bytes()).unwrap();
        Storage {
            nodes,
            over_wire,
            config,
            _buses: buses,
        }
    }

    /// The key of a payment's record in Redis.
    pub fn name_of(&self, payment: &Payment) -> String {
        let headers = HeaderBlock::from_pairs([("x-account-id", payment.account.as_str())]);
        let rule = &self.config.rules[0];
        let scope = resolve_scope(
            rule,
            &RequestHead {
                headers: &headers,
                attributes: &NoAttributes,
            },
        );
        let key = parse_key([payment.key.as_bytes()], &rule.key)
            .unwrap()
            .unwrap();
        format!(
            "{PREFIX}{}",
            StoreKey::derive("", &scope.unwrap(), &key).hex()
        )
    }

    pub fn shard_of(&self, payment: &Payment) -> usize {
        let slot = slot_of(self.name_of(payment).as_bytes());
        (0..SHARDS)
            .find(|shard| slot < first_slot(shard + 1))
            .unwrap()
    }

    /// Returns the names of the in-flight records, and the milliseconds that are left of their
    /// leases.
    pub async fn in_flight(&self) -> BTreeMap<String, i64> {
        let mut records = BTreeMap::new();
        for node in &self.nodes {
            for line in node.ask(&["EVAL", IN_FLIGHT, "0"]).await.lines() {
                let (name, left) = line.split_once(' ').unwrap();
                records.insert(name.to_owned(), left.parse().unwrap());
            }
        }
        records
    }
}

/// The shards divide the slots evenly, in their order.
fn first_slot(shard: usize) -> usize {
    shard * SLOTS / SHARDS
}

/// Starts a node that doesn't give up on a hanging one for two minutes.
async fn start_shard(bus: &Port) -> Redis {
    let settings = format!(
        "--cluster-enabled yes --cluster-port {} --cluster-node-timeout 120000 --cluster-require-full-coverage no",
        bus.number()
    );
    Redis::start_with(&settings.split(' ').collect::<Vec<_>>()).await
}

/// Gives each node its slots, and makes them one cluster. Clients learn the nodes' addresses from
/// the nodes, so these announce the wire's.
async fn join(nodes: &[Redis], buses: &[Port], over_wire: &[SocketAddr]) {
    for (shard, node) in nodes.iter().enumerate() {
        let (first, last) = (first_slot(shard), first_slot(shard + 1) - 1);
        let mut commands = vec![
            format!(
                "CONFIG SET cluster-announce-port {}",
                over_wire[shard].port()
            ),
            format!("CLUSTER SET-CONFIG-EPOCH {}", shard + 1),
            format!("CLUSTER ADDSLOTSRANGE {first} {last}"),
        ];
        let meet = |other: usize| {
            format!(
                "CLUSTER MEET 127.0.0.1 {} {}",
                over_wire[other].port(),
                buses[other].number()
            )
        };
        commands.extend((0..shard).map(meet));
        for command in commands {
            node.ask(&command.split(' ').collect::<Vec<_>>()).await;
        }
    }
    for node in nodes {
        node.wait_reply("CLUSTER INFO", &format!("cluster_slots_assigned:{SLOTS}"))
            .await;
    }
}
