//! Connections to the servers that hold records, and advice when one fails.

use std::time::Duration;

use idempotency::config::parse_duration;
use idempotency_redis_client::blocking::{Client, Connection};
use idempotency_redis_client::endpoint::{SLOTS, Shard, parse_shards};
use idempotency_redis_client::{Access, Role};
use redis::{
    Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, Pipeline, RedisError, RedisResult,
    ServerErrorKind, Value,
};

use crate::exit::Failure;
use crate::redis_args::{LOGIN_ADVICE, PASSWORD, RedisArgs, URL, is_tls};

/// The way to Redis, and the patience with it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub redis: RedisArgs,
    /// How long to wait for a connection, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_argument)]
    timeout: Duration,
}

/// Parses a duration in the format of the configuration.
pub fn parse_argument(text: &str) -> Result<Duration, String> {
    parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "expected a number and a unit (ms, s, m, h or d), such as 60s".to_owned())
}

/// A server that holds records.
pub struct Node {
    peer: Peer,
    connection: Connection,
}

/// Describes the server in error messages.
struct Peer {
    name: String,
    timeout: Duration,
    is_tls: bool,
}

/// Every server that holds records.
pub struct Session<'a> {
    args: &'a Args,
    client: Client,
    /// The server in the URL, or the primary that the Sentinels name.
    seed: Node,
    /// Used only for a cluster.
    primaries: Option<Vec<Primary>>,
}

/// A cluster node. The connection opens when one of its keys is first needed.
struct Primary {
    shard: Shard,
    node: Option<Node>,
}

impl<'a> Session<'a> {
    /// Connects to the server that the options name.
    pub fn open(args: &'a Args) -> Result<Self, Failure> {
        let access = args.redis.access()?;
        let client = Client::new(&access, args.timeout).map_err(|error| Failure::store(error.to_string()))?;
        let (info, mut seed) = args.connect_to_seed(&client, &access)?;
        if access.role != Role::ClusterNodes {
            return Ok(Self { args, client, seed, primaries: None });
        }
        let option = if args.redis.cluster { "--cluster" } else { "several URLs without --sentinel" };
        let slots: Value = seed
            .query(redis::cmd("CLUSTER").arg("SLOTS"))
            .map_err(|failure| Failure { message: format!("{option}: {failure}"), ..failure })?;
        let shards = parse_shards(&slots, &info).ok_or_else(|| {
            Failure::store(format!("{}: CLUSTER SLOTS: {}", seed.peer.name, describe(&slots)))
        })?;
        let primaries = shards.into_iter().map(|shard| Primary { shard, node: None }).collect();
        Ok(Self { args, client, seed, primaries: Some(primaries) })
    }

    /// The shards of a cluster; none for a single server.
    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.primaries.iter().flatten().map(|primary| &primary.shard)
    }

    /// Fails unless all servers are available, because a partial result would mislead.
    pub fn into_nodes(mut self) -> Result<Vec<Node>, Failure> {
        let Some(primaries) = self.primaries else {
            // An error is ignored, because the ACL user may lack the permission for INFO.
            let info: Result<String, Failure> = self.seed.query(redis::cmd("INFO").arg("cluster"));
            if info.is_ok_and(|info| info.contains("cluster_enabled:1")) {
                let name = self.seed.peer.name;
                return Err(Failure::usage(format!(
                    "Redis at {name} is a part of a Redis Cluster: use --cluster"
                )));
            }
            return Ok(vec![self.seed]);
        };
        let owned: usize =
            primaries.iter().flat_map(|primary| &primary.shard.slots).map(ExactSizeIterator::len).sum();
        if owned != SLOTS {
            return Err(Failure::store(format!(
                "Redis at {}: {owned} of {SLOTS} slots of the cluster have a primary: the cluster is incomplete",
                self.seed.peer.name
            )));
        }
        primaries.iter().map(|primary| self.args.connect(&self.client, &primary.shard.primary)).collect()
    }

    /// The server that owns a key.
    pub fn node_of(&mut self, key: &str) -> Result<&mut Node, Failure> {
        let Some(primaries) = &mut self.primaries else { return Ok(&mut self.seed) };
        let slot: u16 = self.seed.query(redis::cmd("CLUSTER").arg("KEYSLOT").arg(key))?;
        let owner =
            primaries.iter_mut().find(|primary| primary.shard.slots.iter().any(|own| own.contains(&slot)));
        let owner = owner.ok_or_else(|| Failure::store("no primary of the cluster owns the key's slot"))?;
        let node = match owner.node.take() {
            Some(node) => node,
            None => self.args.connect(&self.client, &owner.shard.primary)?,
        };
        Ok(owner.node.insert(node))
    }
}

impl Args {
    /// The default timeout, for a subcommand that has options of its own.
    pub const fn new(redis: RedisArgs) -> Self {
        Self { redis, timeout: Duration::from_secs(5) }
    }

    /// Connects to the Sentinels' primary, or to the first server that answers.
    fn connect_to_seed(&self, client: &Client, access: &Access) -> Result<(ConnectionInfo, Node), Failure> {
        let candidates = match &access.role {
            Role::Server | Role::ClusterNodes => access.servers.clone(),
            Role::Sentinels(name) => vec![client.find_primary(name, &access.servers).map_err(|error| {
                let failure = self.peer(&access.servers).failure(&error);
                Failure { message: format!("--sentinel {name}: {failure}"), ..failure }
            })?],
        };
        let mut failures = Vec::new();
        for info in candidates {
            match self.connect(client, &info) {
                Ok(node) => return Ok((info, node)),
                Err(failure) => failures.push(failure.message),
            }
        }
        Err(Failure::store(failures.join("; ")))
    }

    fn connect(&self, client: &Client, info: &ConnectionInfo) -> Result<Node, Failure> {
        let peer = self.peer(std::slice::from_ref(info));
        match client.connect(info) {
            Ok(connection) => Ok(Node { peer, connection }),
            Err(error) => Err(peer.failure(&error)),
        }
    }

    fn peer(&self, servers: &[ConnectionInfo]) -> Peer {
        let names: Vec<String> = servers.iter().map(|server| name_of(server.addr())).collect();
        Peer { name: names.join(", "), timeout: self.timeout, is_tls: servers.iter().any(is_tls) }
    }
}

impl Node {
    pub fn name(&self) -> &str {
        &self.peer.name
    }

    pub fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        self.connection.query(command).map_err(|error| self.peer.failure(&error))
    }

    /// Sends a pipeline, in which each command can fail separately.
    pub fn query_each(&mut self, commands: &mut Pipeline) -> Result<Vec<RedisResult<Value>>, Failure> {
        let answers = self.connection.query_pipeline(commands.ignore_errors());
        answers.map_err(|error| self.peer.failure(&error))
    }

    pub fn failure(&self, error: &RedisError) -> Failure {
        self.peer.failure(error)
    }
}

/// Whether Redis redirected the command to another server.
pub fn has_moved(error: &RedisError) -> bool {
    matches!(error.kind(), ErrorKind::Server(ServerErrorKind::Moved | ServerErrorKind::Ask))
}

impl Peer {
    fn failure(&self, error: &RedisError) -> Failure {
        let code = error.code().unwrap_or_default();
        let said = error.to_string();
        let says = |words: &str| said.contains(words);
        let what = match () {
        () if error.is_timeout() => {
            let timeout = humantime::format_duration(self.timeout);
            // A Redis without TLS reads the handshake as an incomplete command, and waits.
            let hint = if self.is_tls { ": if it does not speak TLS on this port, use redis:// or its TLS port" } else { "" };
            format!("no answer within {timeout}{hint}")
        }
        () if has_moved(error) => "the key belongs to another server: this is a Redis Cluster, so use --cluster; or it is moving, so try again".to_owned(),
        () if code == "READONLY" => "this is a replica: give the primary's address".to_owned(),
        () if code == "NOAUTH" || says("NOAUTH") => {
            format!("it asks for a password: set {PASSWORD}, or name a file with --redis-password-file")
        }
        () if code == "WRONGPASS" || error.kind() == ErrorKind::AuthenticationFailed => format!(
            "the user or the password is refused: {LOGIN_ADVICE} ({said})"
        ),
        () if code == "NOPERM" => {
            format!("the user may not do this: give it the rights that docs/command.md lists ({said})")
        }
        () if error.is_connection_refusal() => {
            format!("nothing accepts connections there: check the address in --redis or {URL}, and whether Redis runs")
        }
        () if says("UnknownIssuer") || says("BadSignature") => {
            format!("its certificate was issued by an authority that is not trusted: name the authority's file with --redis-ca ({said})")
        }
        () if says("NotValidForName") => {
            format!("its certificate is for another name: use that name in --redis ({said})")
        }
        () if says("CertificateRequired") || says("HandshakeFailure") => {
            format!("it asks for a client's certificate: add --redis-client-cert and --redis-client-key ({said})")
        }
        () => said,
    };
        Failure::store(format!("Redis at {}: {what}", self.name))
    }
}

/// Describes an unexpected reply without revealing its content.
pub fn describe(value: &Value) -> &'static str {
    if matches!(value, Value::Nil) { "unexpected answer: nothing" } else { "unexpected answer" }
}

fn name_of(addr: &ConnectionAddr) -> String {
    if let ConnectionAddr::Unix(path) = addr {
        return path.display().to_string();
    }
    let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) = addr else {
        return "an unknown kind of address".to_owned();
    };
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
