//! Connections to the servers that hold records, and advice when one fails.
//!
//! A node is a connection to one server. The seed is the first one, through which the primaries of
//! a cluster are found.

use std::collections::VecDeque;
use std::time::Duration;

use idempotency::store::redis::slot::slot_of;
use idempotency_redis_client::blocking::{Client, Connection};
use idempotency_redis_client::endpoint::{SLOTS, Shard, parse_shards};
use idempotency_redis_client::{Access, Role, TlsFault, tls_faults};
use redis::{
    Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, Pipeline, RedisError,
    RedisResult, ServerErrorKind, Value,
};

use crate::Error;
use crate::time::millis;

/// The environment variable checked first for a password.
pub const PASSWORD: &str = "REDIS_PASSWORD";
/// The environment variable that replaces --redis.
pub const URL: &str = "IDEMPOTENCY_REDIS_URL";

/// An allowance for the work of Redis that no command can time: receiving a pipeline, and sending
/// the replies.
const ROUND_TRIP: Duration = Duration::from_micros(300);

/// How to reach Redis, and how long to wait for it.
#[derive(Debug, Clone)]
pub struct Store {
    pub access: Access,
    /// How long to wait for a connection, and for each answer.
    pub timeout: Duration,
    pub names: OptionNames,
}

/// What messages call the options that lead to Redis.
#[derive(Debug, Clone, Copy)]
pub struct OptionNames {
    pub address: &'static str,
    pub cluster: &'static str,
    /// What has made it a cluster.
    pub cause_of_cluster: &'static str,
    pub ca: &'static str,
    /// Where the user and the password are set, and where only the password is, each as advice.
    pub check_login: &'static str,
    pub give_password: &'static str,
}

impl OptionNames {
    pub const FLAGS: Self = Self {
        address: "--redis or IDEMPOTENCY_REDIS_URL",
        cluster: "--cluster",
        cause_of_cluster: "--cluster",
        ca: "--redis-ca",
        check_login: "check --redis-user, and REDIS_PASSWORD or --redis-password-file",
        give_password: "set REDIS_PASSWORD, or name a file with --redis-password-file",
    };

    pub const SECTION_ENVOY: Self = Self {
        address: "envoy.store",
        cluster: "envoy.cluster",
        cause_of_cluster: "envoy.cluster",
        ca: "envoy.redis_ca",
        check_login: "check envoy.store_password_file and envoy.redis_user",
        give_password: "put the password into a file, and specify that file as envoy.store_password_file",
    };
}

/// A server that holds records.
pub struct Node {
    peer: Peer,
    connection: Connection,
    busy: Duration,
}

/// The replies to a pipeline, and the time of Redis after it.
pub struct Replies {
    pub each: VecDeque<RedisResult<Value>>,
    pub now_ms: u64,
}

/// Describes the server in error messages.
struct Peer {
    name: String,
    timeout: Duration,
    is_tls: bool,
    password_flaw: Option<String>,
    names: OptionNames,
}

/// Every server that holds records.
pub struct Session {
    store: Store,
    client: Client,
    /// The server in the URL, or the primary that the Sentinels name.
    seed: Node,
    seed_address: ConnectionInfo,
    /// Used only for a cluster.
    primaries: Option<Vec<Primary>>,
}

/// A cluster node. The connection opens when one of its keys is first needed.
struct Primary {
    shard: Shard,
    node: Option<Node>,
}

impl Session {
    pub fn open(store: Store) -> Result<Self, Error> {
        let mut session = Self::open_seed(store)?;
        if session.store.access.role == Role::ClusterNodes {
            session.find_shards()?;
        }
        Ok(session)
    }

    /// Connects to one server, for a caller that has yet to find out whether it is a node of a
    /// cluster.
    pub fn open_seed(store: Store) -> Result<Self, Error> {
        let client = Client::new(&store.access, store.timeout)
            .map_err(|error| Error::store(error.to_string()))?;
        let (seed_address, seed) = store.connect_to_seed(&client)?;
        Ok(Self {
            store,
            client,
            seed,
            seed_address,
            primaries: None,
        })
    }

    pub const fn seed(&mut self) -> &mut Node {
        &mut self.seed
    }

    /// Makes this a session with all primaries of the seed's cluster.
    pub fn find_shards(&mut self) -> Result<(), Error> {
        let option = self.store.names.cause_of_cluster;
        let seed = &mut self.seed;

        let slots: Value = seed
            .query(redis::cmd("CLUSTER").arg("SLOTS"))
            .map_err(|failure| Error {
                message: format!("{option}: {failure}"),
                ..failure
            })?;

        let shards = parse_shards(&slots, &self.seed_address).ok_or_else(|| {
            Error::store(format!(
                "{}: CLUSTER SLOTS: {}",
                seed.peer.name,
                describe(&slots)
            ))
        })?;

        self.primaries = Some(
            shards
                .into_iter()
                .map(|shard| Primary { shard, node: None })
                .collect(),
        );
        Ok(())
    }

    /// The shards of a cluster; none for a single server.
    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.primaries
            .iter()
            .flatten()
            .map(|primary| &primary.shard)
    }

    /// Returns a connection to each server that holds records. Fails unless all of them are
    /// available, because a partial result would mislead.
    pub fn into_nodes(mut self) -> Result<Vec<Node>, Error> {
        let Some(primaries) = self.primaries else {
            if self.seed.is_in_cluster()? {
                let name = self.seed.peer.name;
                return Err(Error::invalid(format!(
                    "Redis at {name} is a part of a Redis Cluster: use {}",
                    self.store.names.cluster
                )));
            }
            return Ok(vec![self.seed]);
        };

        let owned_slots: usize = primaries
            .iter()
            .flat_map(|primary| &primary.shard.slots)
            .map(ExactSizeIterator::len)
            .sum();

        if owned_slots != SLOTS {
            return Err(Error::store(format!(
                "Redis at {}: {owned_slots} of {SLOTS} slots of the cluster have a primary: the cluster is incomplete",
                self.seed.peer.name
            )));
        }

        primaries
            .iter()
            .map(|primary| self.store.connect(&self.client, &primary.shard.primary))
            .collect()
    }

    /// Returns the connection to the server that owns `key`, and opens it at its first use.
    pub fn node_of(&mut self, key: &str) -> Result<&mut Node, Error> {
        if self.primaries.is_none() {
            return Ok(&mut self.seed);
        }

        let slot: u16 = self
            .seed
            .query(redis::cmd("CLUSTER").arg("KEYSLOT").arg(key))?;
        let owner = self.owner_of_slot(slot)?;
        self.node_at(owner)
    }

    /// The number of the server that owns `key`, for `node_at`. It takes no round trip, but knows
    /// no hash tags: the server redirects a key that has one.
    pub fn owner_of(&self, key: &str) -> Result<usize, Error> {
        if self.primaries.is_none() {
            return Ok(0);
        }
        self.owner_of_slot(slot_of(key.as_bytes()))
    }

    fn owner_of_slot(&self, slot: u16) -> Result<usize, Error> {
        self.shards()
            .position(|shard| shard.slots.iter().any(|slots| slots.contains(&slot)))
            .ok_or_else(|| Error::store("no primary of the cluster owns the key's slot"))
    }

    /// Returns the connection to the server with this number, and opens it at its first use.
    pub fn node_at(&mut self, owner: usize) -> Result<&mut Node, Error> {
        let primaries = self.primaries.as_mut();
        let Some(owner) = primaries.and_then(|primaries| primaries.get_mut(owner)) else {
            return Ok(&mut self.seed);
        };

        let node = match owner.node.take() {
            Some(node) => node,
            None => self.store.connect(&self.client, &owner.shard.primary)?,
        };
        Ok(owner.node.insert(node))
    }
}

impl Store {
    /// The addresses that the operator has given, without credentials.
    pub fn name(&self) -> String {
        self.peer(&self.access.servers).name
    }

    /// Connects to the Sentinels' primary, or to the first server that answers.
    fn connect_to_seed(&self, client: &Client) -> Result<(ConnectionInfo, Node), Error> {
        let access = &self.access;
        let candidates = match &access.role {
            Role::Server | Role::ClusterNodes => access.servers.clone(),
            Role::Sentinels(name) => vec![self.ask_sentinels(client, name)?],
        };

        let mut failures = Vec::new();
        let mut is_refused_login = false;
        for info in candidates {
            match self.connect(client, &info) {
                Ok(node) => return Ok((info, node)),
                Err(failure) => {
                    is_refused_login |= failure.is_refused_login;
                    failures.push(failure.message);
                }
            }
        }

        Err(Error {
            is_refused_login,
            ..Error::store(failures.join("; "))
        })
    }

    /// The address of the primary that the Sentinels know by `name`.
    fn ask_sentinels(&self, client: &Client, name: &str) -> Result<ConnectionInfo, Error> {
        let sentinels = &self.access.servers;
        client.find_primary(name, sentinels).map_err(|error| {
            let failure = self.peer(sentinels).failure(&error);
            Error {
                message: format!("--sentinel {name}: {failure}"),
                ..failure
            }
        })
    }

    fn connect(&self, client: &Client, info: &ConnectionInfo) -> Result<Node, Error> {
        let peer = self.peer(std::slice::from_ref(info));
        match client.connect(info) {
            Ok(connection) => Ok(Node {
                peer,
                connection,
                busy: Duration::ZERO,
            }),
            Err(error) => Err(peer.failure(&error)),
        }
    }

    fn peer(&self, servers: &[ConnectionInfo]) -> Peer {
        let names: Vec<String> = servers
            .iter()
            .map(|server| name_of(server.addr()))
            .collect();
        Peer {
            name: names.join(", "),
            timeout: self.timeout,
            is_tls: servers.iter().any(is_tls),
            password_flaw: self.access.password_flaw(),
            names: self.names,
        }
    }
}

impl Node {
    pub fn name(&self) -> &str {
        &self.peer.name
    }

    pub fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Error> {
        self.query_raw(command)
            .map_err(|error| self.failure(&error))
    }

    /// Like [`Self::query`], for a caller that needs the cause of a failure.
    pub(crate) fn query_raw<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        self.connection.query(command)
    }

    /// Whether the server says that it is a node of a cluster.
    fn is_in_cluster(&mut self) -> Result<bool, Error> {
        match self.query_raw::<String>(redis::cmd("INFO").arg("cluster")) {
            Ok(info) => Ok(info.contains("cluster_enabled:1")),
            Err(error) if error.is_io_error() => Err(self.failure(&error)),
            // The ACL user may lack the permission for INFO.
            Err(_) => Ok(false),
        }
    }

    /// Sends the commands that `add` adds as one pipeline, in which each can fail separately. A
    /// TIME before and after them measures how long Redis was busy.
    pub fn query_each(&mut self, add: impl FnOnce(&mut Pipeline)) -> Result<Replies, Error> {
        let mut commands = redis::pipe();
        add(commands.cmd("TIME"));
        let replies = self
            .connection
            .query_pipeline(commands.cmd("TIME").ignore_errors());
        let mut each: VecDeque<RedisResult<Value>> =
            Vec::into(replies.map_err(|error| self.peer.failure(&error))?);

        let began = self.parse_time(each.pop_front())?;
        let ended = self.parse_time(each.pop_back())?;
        self.busy += ended.saturating_sub(began) + ROUND_TRIP;

        Ok(Replies {
            each,
            now_ms: millis(ended),
        })
    }

    /// Parses the reply to TIME as the time since 1970.
    fn parse_time(&self, reply: Option<RedisResult<Value>>) -> Result<Duration, Error> {
        let reply = reply.transpose().map_err(|error| self.failure(&error))?;
        let time = reply.and_then(|reply| redis::from_redis_value::<(u32, u32)>(reply).ok());
        let Some((seconds, micros)) = time else {
            return Err(Error::store(format!(
                "Redis at {} gave no valid reply to TIME",
                self.name()
            )));
        };

        Ok(Duration::from_secs(seconds.into()) + Duration::from_micros(micros.into()))
    }

    /// Returns how long Redis has worked on scans and reads since the last call, by its own clock.
    pub fn take_busy_time(&mut self) -> Duration {
        std::mem::take(&mut self.busy)
    }

    pub fn failure(&self, error: &RedisError) -> Error {
        self.peer.failure(error)
    }
}

/// Whether an ACL has refused a command. Inside a script the code is only `ERR`, so the words of
/// each version of Redis must tell.
pub(crate) fn is_acl_refusal(error: &RedisError) -> bool {
    let said = error.to_string();
    ["can't run this command", "no permissions"]
        .iter()
        .any(|words| said.contains(words))
}

fn refuses_password(error: &RedisError) -> bool {
    error.code() == Some("WRONGPASS") || error.kind() == ErrorKind::AuthenticationFailed
}

/// Whether Redis has answered `NOAUTH`. The error of a pipeline has that code only in its text.
fn asks_for_password(error: &RedisError) -> bool {
    error.code() == Some("NOAUTH") || error.to_string().contains("NOAUTH")
}

/// Whether Redis redirected the command to another server.
pub fn has_moved(error: &RedisError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Server(ServerErrorKind::Moved | ServerErrorKind::Ask)
    )
}

impl Peer {
    /// Turns an error of the client into ours. It is `Denied` if Redis has turned the command down.
    fn failure(&self, error: &RedisError) -> Error {
        let what = self.explain(error);

        let is_denied = matches!(error.code(), Some("READONLY" | "OOM")) || is_acl_refusal(error);
        let kind = if is_denied {
            crate::ErrorKind::Denied
        } else {
            crate::ErrorKind::Store
        };
        Error {
            is_refused_login: asks_for_password(error) || refuses_password(error),
            ..Error::new(kind, format!("Redis at {}: {what}", self.name))
        }
    }

    /// What has gone wrong, with advice if the cause is a known one.
    fn explain(&self, error: &RedisError) -> String {
        let code = error.code().unwrap_or_default();
        let said = error.to_string();
        let faults = tls_faults(error);
        let OptionNames {
            address,
            cluster,
            ca,
            check_login,
            give_password,
            ..
        } = self.names;
        let flaw = match &self.password_flaw {
            Some(flaw) => format!(": {flaw}"),
            None => String::new(),
        };

        if error.is_timeout() {
            let timeout = crate::time::span(self.timeout);
            // A Redis without TLS reads the handshake as an incomplete command, and waits.
            let hint = if self.is_tls {
                ": if it does not speak TLS on this port, use redis:// or its TLS port"
            } else {
                ""
            };
            format!("no answer within {timeout}{hint}")
        } else if has_moved(error) {
            format!(
                "the key belongs to another server: this is a Redis Cluster, so use {cluster}; or it is moving, so try again"
            )
        } else if code == "READONLY" {
            "this is a replica: give the primary's address".to_owned()
        } else if asks_for_password(error) {
            format!("it asks for a password: {give_password}{flaw}")
        } else if refuses_password(error) {
            format!("the user or the password is refused: {check_login} ({said}){flaw}")
        } else if code == "NOPERM" {
            format!(
                "the user may not do this: give it the permissions that docs/deploy/redis.md#permissions lists ({said})"
            )
        } else if error.is_connection_refusal() {
            format!(
                "nothing accepts connections there: check the address in {address}, and whether Redis runs"
            )
        } else if faults.contains(&TlsFault::Untrusted) {
            format!(
                "its certificate was issued by an authority that is not trusted: name the authority's file with {ca} ({said})"
            )
        } else if faults.contains(&TlsFault::CaAsServer) {
            format!("{said} with {ca}")
        } else if faults.contains(&TlsFault::WrongName) {
            format!("its certificate is for another name: use that name in {address} ({said})")
        } else if faults.contains(&TlsFault::HandshakeFailure) {
            format!(
                "{said}. Or it asks for a client's certificate: add --redis-client-cert and --redis-client-key"
            )
        } else if faults.contains(&TlsFault::CertificateRequired) {
            format!(
                "it asks for a client's certificate: add --redis-client-cert and --redis-client-key ({said})"
            )
        } else {
            said
        }
    }
}

/// Describes an unexpected reply without revealing its content.
pub fn describe(value: &Value) -> &'static str {
    if matches!(value, Value::Nil) {
        "unexpected answer: nothing"
    } else {
        "unexpected answer"
    }
}

pub fn is_tls(server: &ConnectionInfo) -> bool {
    matches!(server.addr(), ConnectionAddr::TcpTls { .. })
}

fn name_of(addr: &ConnectionAddr) -> String {
    if let ConnectionAddr::Unix(path) = addr {
        return path.display().to_string();
    }
    let (ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. }) = addr else {
        return "an unknown kind of address".to_owned();
    };

    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}
