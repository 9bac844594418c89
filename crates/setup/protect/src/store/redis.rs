//! What a set-up learns from Redis before Envoy starts.

use std::collections::{BTreeSet, HashMap};

use envoy_templates::address::Address;
use idempotency::config::DEFAULT_KEY_PREFIX;
use idempotency::store::redis::eviction::Eviction;
use idempotency::store::redis::version::{TOO_OLD, ignores_min_replicas};
use idempotency_check::Finding;
use idempotency_records::session::{Node, Session, Store};
use idempotency_redis_client::endpoint::{Shard, endpoint_of};
use idempotency_redis_client::{Certificates, Role};
use idempotency_settings::RedisLogin;

use super::findings::{self as risks, Doubt};
use crate::error::Error;

/// A Redis, with what it has said about itself.
pub struct Redis {
    /// The address, with the user and the password, wherever they came from.
    pub address: Address,
    pub is_cluster: bool,
    /// `address` under each name by which a node is known.
    pub names: Vec<Address>,
    pub primaries: RedisPrimaries,
    pub store: Store,
}

/// What the servers that hold the records say about themselves.
#[derive(Default)]
pub struct RedisPrimaries {
    /// The memory that records can fill; `None` if Redis has no limit, or doesn't tell.
    pub max_bytes: Option<u64>,
    /// Whether a replica is connected to one of its primaries.
    pub has_replica: bool,
    /// Eviction, and what a crash can lose, which the user must accept.
    pub findings: Vec<Finding>,
    /// The other ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
}

/// Why a store's risks are unknown.
#[derive(Debug, thiserror::Error)]
pub enum Uninspected {
    #[error("Redis at {0} is a replica: give the primary's address")]
    Replica(String),
    #[error(transparent)]
    Unreachable(#[from] Error),
}

impl From<Uninspected> for Error {
    fn from(why: Uninspected) -> Self {
        match why {
            Uninspected::Replica(_) => Self::store(why.to_string()),
            Uninspected::Unreachable(error) => error,
        }
    }
}

/// A section of `INFO`. It is empty if the user lacks the permission.
struct Info(String);

impl RedisPrimaries {
    /// `findings`, and the one about a replica.
    pub fn all_findings(&self, is_behind_service: bool) -> Vec<Finding> {
        let mut findings = self.findings.clone();

        if self.has_replica && is_behind_service {
            findings.push(risks::replica_behind_service());
        } else if self.has_replica {
            findings.push(risks::replica());
        }
        findings
    }
}

impl Redis {
    /// Connects to Redis, checks that the filter can work with it, and reads its topology, its
    /// memory limit and the ways in which it can lose records.
    pub fn connect(login: RedisLogin) -> Result<Self, Error> {
        let RedisLogin {
            address,
            session: mut store,
        } = login;
        let mut session = Session::open_seed(store.clone())?;
        let seed = session.seed();
        check_scripts(seed)?;

        let is_cluster = store.access.role == Role::ClusterNodes || is_in_cluster(seed);
        if is_cluster {
            store.access.role = Role::ClusterNodes;
            session.find_shards()?;
        }
        let names = names(&address, session.shards());

        Ok(Self {
            names,
            address,
            is_cluster,
            primaries: RedisPrimaries::inspect(session)?,
            store,
        })
    }

    /// A single server that is down, and so says nothing about itself.
    pub fn unasked(login: RedisLogin) -> Self {
        Self {
            names: vec![login.address.clone()],
            address: login.address,
            is_cluster: false,
            primaries: RedisPrimaries::default(),
            store: login.session,
        }
    }

    pub fn password(&self) -> Option<&str> {
        self.address.password.as_deref()
    }

    pub const fn certificates(&self) -> &Certificates {
        &self.store.access.certificates
    }

    /// Opens a connection to each primary.
    pub(crate) fn primaries(&self) -> Result<Vec<Node>, Error> {
        Ok(Session::open(self.store.clone())?.into_nodes()?)
    }
}

impl RedisPrimaries {
    /// Asks each primary, also if `store` is a node of a cluster without saying so.
    pub fn ask(store: Store) -> Result<Self, Uninspected> {
        Self::inspect(open_all(store)?)
    }

    pub(crate) fn inspect(session: Session) -> Result<Self, Uninspected> {
        let mut limits = Vec::new();
        let mut findings: Vec<Finding> = Vec::new();
        let mut is_too_old = false;
        let mut has_replica = false;
        for node in &mut session.into_nodes().map_err(Error::from)? {
            let replication = Info::read(node, "replication");
            if replication.get("role") == Some("slave") {
                return Err(Uninspected::Replica(node.name().to_string()));
            }

            let replicas = replication.get("connected_slaves");
            has_replica |= replicas.is_some_and(|count| count != "0");

            let memory = Info::read(node, "memory");
            let mut losses = find_losses(node, &memory);
            losses.extend(
                replicas
                    .is_none()
                    .then(|| risks::durability(&Doubt::HiddenReplicas)),
            );
            for finding in losses {
                if !findings.iter().any(|known| known.code == finding.code) {
                    findings.push(finding);
                }
            }

            is_too_old |= Info::read(node, "server")
                .get("redis_version")
                .is_some_and(ignores_min_replicas);

            let limit = memory
                .get("maxmemory")
                .and_then(|bytes| bytes.parse::<u64>().ok());
            limits.push(limit);
        }

        // Keys spread evenly, so the smallest shard fills first.
        let smallest = limits.iter().flatten().filter(|bytes| **bytes > 0).min();
        let max_bytes = smallest.map(|bytes| bytes.saturating_mul(limits.len() as u64));

        Ok(Self {
            max_bytes,
            has_replica,
            findings,
            risks: Vec::from_iter(is_too_old.then(|| TOO_OLD.to_owned())),
        })
    }
}

impl Info {
    fn read(node: &mut Node, section: &str) -> Self {
        Self(
            node.query(redis::cmd("INFO").arg(section))
                .unwrap_or_default(),
        )
    }

    fn get(&self, field: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
    }
}

/// Opens a session with all primaries of the store.
pub(crate) fn open_all(store: Store) -> Result<Session, Error> {
    let is_declared = store.access.role == Role::ClusterNodes;
    let mut session = Session::open(store)?;

    if !is_declared && is_in_cluster(session.seed()) {
        session.find_shards()?;
    }
    Ok(session)
}

/// Returns the store as a cluster if its server is a node of one, which `run` needn't be told.
pub(crate) fn with_topology(mut store: Store) -> Result<Store, Error> {
    if store.access.role != Role::ClusterNodes
        && is_in_cluster(Session::open_seed(store.clone())?.seed())
    {
        store.access.role = Role::ClusterNodes;
    }
    Ok(store)
}

fn is_in_cluster(node: &mut Node) -> bool {
    Info::read(node, "cluster").get("cluster_enabled") == Some("1")
}

/// Fails unless the user may run Lua scripts on this node.
fn check_scripts(node: &mut Node) -> Result<(), Error> {
    if let Err(error) = node.query::<i64>(redis::cmd("EVAL").arg("return 1").arg(0)) {
        // ElastiCache Serverless refuses a script without a key.
        let key = format!("{DEFAULT_KEY_PREFIX}{}", "0".repeat(64));
        node.query::<i64>(redis::cmd("EVAL").arg("return 1").arg(1).arg(key))
            .map_err(|_| error)?;
    }
    Ok(())
}

/// Returns the address under each host name of the Redis: that of the `seed`, which the user gave,
/// and those of all nodes. Replicas count, because a failover promotes them.
fn names<'a>(seed: &Address, shards: impl Iterator<Item = &'a Shard>) -> Vec<Address> {
    let nodes = shards.flat_map(|shard| {
        endpoint_of(&shard.primary)
            .into_iter()
            .chain(shard.replicas.clone())
    });
    let hosts: BTreeSet<String> = nodes
        .map(|(host, _)| host)
        .chain([seed.host.clone()])
        .collect();
    hosts
        .iter()
        .filter_map(|host| seed.with_host(host))
        .collect()
}

/// Finds out whether this node may evict records, or lose them in a crash.
fn find_losses(node: &mut Node, memory: &Info) -> Vec<Finding> {
    let bytes = memory.get("maxmemory").unwrap_or_default();
    let policy = memory.get("maxmemory_policy").unwrap_or_default();
    let eviction = match Eviction::from_info(bytes.as_bytes(), policy.as_bytes()) {
        Eviction::Unknown if policy == "noeviction" => None,
        Eviction::Unknown if !memory.0.is_empty() => Some(risks::hidden_memory()),
        eviction @ (Eviction::Drops { .. } | Eviction::Keeps | Eviction::Unknown) => {
            risks::eviction(&eviction)
        }
    };

    let persistence = match Info::read(node, "persistence").get("aof_enabled") {
        Some("0") => Some(risks::without_aof()),
        Some("1") => doubt_about_flushes(node).as_ref().map(risks::durability),
        Some(_) | None => Some(risks::durability(&Doubt::HiddenPersistence)),
    };
    eviction.into_iter().chain(persistence).collect()
}

/// `None` if this node flushes its append-only file before each answer.
fn doubt_about_flushes(node: &mut Node) -> Option<Doubt> {
    for (name, safe) in [
        ("appendfsync", "always"),
        ("no-appendfsync-on-rewrite", "no"),
    ] {
        let answer =
            node.query::<HashMap<String, String>>(redis::cmd("CONFIG").arg("GET").arg(name));

        match answer.unwrap_or_default().get(name) {
            Some(value) if value == safe => {}
            Some(value) => return Some(Doubt::Setting(format!("{name} {}", value.escape_debug()))),
            None => return Some(Doubt::HiddenFlush),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use envoy_templates::address::Protocol;
    use idempotency_redis_client::endpoint::parse_shards;
    use redis::{IntoConnectionInfo as _, Value};

    use super::*;

    #[test]
    fn a_certificate_may_have_the_name_of_any_node() {
        let node =
            |host: &str| Value::Array(vec![Value::BulkString(host.into()), Value::Int(6379)]);
        let range = |primary, replica| {
            Value::Array(vec![
                Value::Int(0),
                Value::Int(1),
                node(primary),
                node(replica),
            ])
        };
        let slots = Value::Array(vec![
            range("a.test", "127.0.0.2"),
            range("127.0.0.2", "?"),
            range("", "b.test"),
        ]);
        let seed = Address::verbatim("seed.test:6379", Protocol::Redis).unwrap();
        let shards =
            parse_shards(&slots, &seed.to_string().into_connection_info().unwrap()).unwrap();
        let hosts: Vec<String> = names(&seed, shards.iter())
            .into_iter()
            .map(|name| name.host)
            .collect();
        assert_eq!(hosts, ["127.0.0.2", "a.test", "b.test", "seed.test"]);
    }
}
