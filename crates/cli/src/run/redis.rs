//! The options for Redis, and what the command learns from Redis before Envoy starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use idempotency::store::redis::eviction::{Eviction, WITHOUT_AOF};
use idempotency::store::redis::version::{TOO_OLD, ignores_min_replicas};
use idempotency_records::session::{Node, PASSWORD, Store, URL};
use idempotency_redis_client::endpoint::{Shard, endpoint_of};

use crate::address::{Address, Protocol};
use crate::exit::Failure;
use crate::records::session;
use crate::redis_args::{RedisArgs, TlsFiles};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct Args {
    /// Keep the records in Redis, where they survive a restart of this command: redis://USER@HOST:PORT, or rediss:// for TLS. For a cluster,
    /// name any node. The password is in REDIS_PASSWORD or a file [env: IDEMPOTENCY_REDIS_URL].
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// The name of the Redis ACL user.
    #[arg(long, value_name = "NAME")]
    redis_user: Option<String>,
    /// A file with the password, in place of REDIS_PASSWORD.
    #[arg(long, value_name = "FILE", alias = "password-file")]
    redis_password_file: Option<PathBuf>,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// Redis is a cluster. This is only needed if its user may not call INFO.
    #[arg(long)]
    cluster: bool,
}

/// A Redis that has accepted the credentials.
pub struct Redis {
    /// It has the user and the password, wherever they came from.
    pub address: Address,
    pub is_cluster: bool,
    /// `address` under each name by which a node is known.
    pub names: Vec<Address>,
    /// The memory that records can fill; `None` if Redis has no limit, or doesn't tell.
    pub max_bytes: Option<u64>,
    /// The ways in which it can lose records, each as a sentence about "it".
    pub risks: Vec<String>,
    access: session::Args,
}

impl Args {
    /// Checks that the filter can work with Redis. `None` if no Redis is named.
    pub fn connect(&self) -> Result<Option<Redis>, Failure> {
        let Some(address) = self.address()? else { return Ok(None) };
        let (user, password) = (address.user.clone(), address.password.clone());
        let mut access =
            session::Args::new(RedisArgs::new(address.to_string(), user, password, self.tls.clone()));
        let is_cluster = {
            let mut session = access.open()?;
            let seed = session.node_of("")?;
            if let Err(error) = seed.query::<i64>(redis::cmd("EVAL").arg("return 1").arg(0)) {
                // ElastiCache Serverless refuses a script without a key.
                let key = format!("idem:{}", "0".repeat(64));
                seed.query::<i64>(redis::cmd("EVAL").arg("return 1").arg(1).arg(key)).map_err(|_| error)?;
            }
            self.cluster || info(seed, "cluster", "cluster_enabled").is_some_and(|enabled| enabled == "1")
        };
        access.redis.cluster = is_cluster;
        let session = access.open()?;
        let names = names(&address, session.shards());
        let (mut limits, mut risks) = (Vec::new(), Vec::new());
        for node in &mut session.into_nodes()? {
            if info(node, "replication", "role").is_some_and(|role| role == "slave") {
                let name = node.name();
                return Err(Failure::store(format!(
                    "Redis at {name} is a replica: give the primary's address"
                )));
            }
            for risk in risks_of(node) {
                if !risks.contains(&risk) {
                    risks.push(risk);
                }
            }
            limits.push(info(node, "memory", "maxmemory").and_then(|bytes| bytes.parse::<u64>().ok()));
        }
        // Keys spread evenly, so the smallest shard fills first.
        let smallest = limits.iter().flatten().filter(|bytes| **bytes > 0).min();
        let max_bytes = smallest.map(|bytes| bytes.saturating_mul(limits.len() as u64));
        Ok(Some(Redis { names, address, is_cluster, max_bytes, risks, access }))
    }

    fn address(&self) -> Result<Option<Address>, Failure> {
        let mut address = if let Some(url) = &self.redis {
            let address = Address::parse("--redis", url, Protocol::Redis)?;
            if address.password.is_some() {
                return Err(Failure::usage(format!(
                    "--redis has a password, which every user can read in the list of processes: put it into {PASSWORD}, \
                     or into a file for --redis-password-file"
                )));
            }
            address
        } else if let Some(url) = variable(URL) {
            Address::parse(URL, &url, Protocol::Redis)?
        } else {
            let files = [&self.redis_password_file, &self.tls.redis_ca, &self.tls.redis_client_cert];
            if self.cluster || self.redis_user.is_some() || files.iter().any(|file| file.is_some()) {
                return Err(Failure::usage("the options for Redis need its address: add --redis URL"));
            }
            return Ok(None);
        };
        let from_file = self.redis_password_file.as_deref().map(read_password).transpose()?;
        address.password = from_file.or_else(|| variable(PASSWORD)).or(address.password);
        address.user = self.redis_user.clone().or(address.user);
        if address.password.is_none() && address.user.as_ref().is_some_and(|user| user != "default") {
            return Err(Failure::usage(format!(
                "the user of Redis needs a password: set {PASSWORD}, or name a file with --redis-password-file"
            )));
        }
        Ok(Some(address))
    }
}

impl Redis {
    pub fn password(&self) -> Option<&str> {
        self.address.password.as_deref()
    }

    /// The way to the records.
    pub fn store(&self) -> Result<Store, Failure> {
        self.access.store()
    }

    /// Opens a connection to each primary.
    pub fn primaries(&self) -> Result<Vec<Node>, Failure> {
        Ok(self.access.open()?.into_nodes()?)
    }
}

/// The names of the seed and of all nodes. Replicas count, because a failover promotes them.
fn names<'a>(seed: &Address, shards: impl Iterator<Item = &'a Shard>) -> Vec<Address> {
    let nodes =
        shards.flat_map(|shard| endpoint_of(&shard.primary).into_iter().chain(shard.replicas.clone()));
    let hosts: BTreeSet<String> = nodes.map(|(host, _)| host).chain([seed.host.clone()]).collect();
    hosts.iter().filter_map(|host| seed.with_host(host)).collect()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads a password without the line break and the byte order mark that `echo` and editors add.
fn read_password(path: &Path) -> Result<String, Failure> {
    let wrong = |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", path.display()));
    let text = String::from_utf8(idempotency_manifest::limits::read(path)?).map_err(|error| wrong(&error))?;
    match text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']) {
        "" => Err(wrong(&"the file is empty: write the password of Redis into it")),
        password => Ok(password.to_owned()),
    }
}

fn risks_of(node: &mut Node) -> impl Iterator<Item = String> + use<> {
    let [bytes, policy] =
        ["maxmemory", "maxmemory_policy"].map(|field| info(node, "memory", field).unwrap_or_default());
    let eviction =
        Some(Eviction::of(bytes.as_bytes(), policy.as_bytes())).filter(|found| *found != Eviction::Keeps);
    let is_without_aof = info(node, "persistence", "aof_enabled").is_some_and(|enabled| enabled == "0");
    let is_too_old =
        info(node, "server", "redis_version").is_some_and(|version| ignores_min_replicas(&version));
    let others = [is_without_aof.then_some(WITHOUT_AOF), is_too_old.then_some(TOO_OLD)];
    eviction.map(|found| found.to_string()).into_iter().chain(others.into_iter().flatten().map(str::to_owned))
}

/// A field of INFO; `None` also if the user lacks the permission.
fn info(node: &mut Node, section: &str, field: &str) -> Option<String> {
    let text: String = node.query(redis::cmd("INFO").arg(section)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use idempotency_redis_client::endpoint::parse_shards;
    use redis::{IntoConnectionInfo as _, Value};

    use super::*;

    #[test]
    fn a_certificate_may_have_the_name_of_any_node() {
        let node = |host: &str| Value::Array(vec![Value::BulkString(host.into()), Value::Int(6379)]);
        let range =
            |primary, replica| Value::Array(vec![Value::Int(0), Value::Int(1), node(primary), node(replica)]);
        let slots =
            Value::Array(vec![range("a.test", "127.0.0.2"), range("127.0.0.2", "?"), range("", "b.test")]);
        let seed = Address::verbatim("seed.test:6379", Protocol::Redis).unwrap();
        let shards = parse_shards(&slots, &seed.to_string().into_connection_info().unwrap()).unwrap();
        let hosts: Vec<String> = names(&seed, shards.iter()).into_iter().map(|name| name.host).collect();
        assert_eq!(hosts, ["127.0.0.2", "a.test", "b.test", "seed.test"]);
    }
}
