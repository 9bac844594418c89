//! Connections to one Redis server or to the primaries of a cluster. Sentinel is not supported.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency::config::parse_duration;
use idempotency_redis_client::endpoint::{
    Endpoint, SLOTS, SlotRange, endpoint_of, moved_to, parse_slot_ranges,
};
use redis::{
    Client, ClientTlsConfig, Cmd, Connection, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue,
    IntoConnectionInfo as _, Pipeline, RedisError, RedisResult, ServerErrorKind, TlsCertificates, Value,
};

use crate::exit::Failure;

/// The environment variable checked first for a password.
pub const PASSWORD: &str = "REDIS_PASSWORD";
/// The environment variable that replaces --redis.
pub const URL: &str = "IDEMPOTENCY_REDIS_URL";

/// The address of Redis and the credentials.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct Args {
    /// The address of Redis: redis://HOST:PORT/DATABASE, rediss:// for TLS, or unix:///PATH. Put the password into the
    /// environment variable REDIS_PASSWORD or a file: every user of the machine can read the arguments of a process.
    #[arg(long, value_name = "URL", env = "IDEMPOTENCY_REDIS_URL", hide_env_values = true)]
    redis: String,
    /// Redis is a cluster, and the URL is that of any node.
    #[arg(long)]
    pub cluster: bool,
    #[command(flatten)]
    pub tls: TlsFiles,
    /// The name of the Redis ACL user.
    #[arg(long, value_name = "NAME")]
    redis_user: Option<String>,
    /// A file with the password, in place of REDIS_PASSWORD.
    #[arg(long, value_name = "FILE")]
    redis_password_file: Option<PathBuf>,
    /// A password that the caller has already read.
    #[arg(skip)]
    password: Option<String>,
    /// How long to wait for a connection, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_argument)]
    timeout: Duration,
}

/// The files for a TLS connection to Redis.
#[derive(Debug, Clone, Default, clap::Args)]
#[group(skip)]
pub struct TlsFiles {
    /// Trust only the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub redis_ca: Option<PathBuf>,
    /// The client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_key")]
    pub redis_client_cert: Option<PathBuf>,
    /// The private key of the client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_cert")]
    pub redis_client_key: Option<PathBuf>,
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
    /// The server in the URL.
    seed: Node,
    /// Used only for a cluster.
    primaries: Option<Vec<Primary>>,
}

/// A cluster node. The connection opens when one of its keys is first needed.
struct Primary {
    info: ConnectionInfo,
    slots: Vec<RangeInclusive<u16>>,
    node: Option<Node>,
}

impl<'a> Session<'a> {
    /// Connects to the server that the URL names.
    pub fn open(args: &'a Args) -> Result<Self, Failure> {
        // The command installs no other provider, so this can't conflict.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let info = args.info()?;
        let mut seed = args.connect(&info)?;
        if !args.cluster {
            return Ok(Self { args, seed, primaries: None });
        }
        let slots: Value = seed
            .query(redis::cmd("CLUSTER").arg("SLOTS"))
            .map_err(|failure| Failure { message: format!("--cluster: {failure}"), ..failure })?;
        let primaries = primaries(&slots, &info).ok_or_else(|| {
            Failure::store(format!("{}: CLUSTER SLOTS: {}", seed.peer.name, describe(&slots)))
        })?;
        Ok(Self { args, seed, primaries: Some(primaries) })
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
            primaries.iter().flat_map(|primary| &primary.slots).map(ExactSizeIterator::len).sum();
        if owned != SLOTS {
            return Err(Failure::store(format!(
                "Redis at {}: {owned} of {SLOTS} slots of the cluster have a primary: the cluster is incomplete",
                self.seed.peer.name
            )));
        }
        primaries.iter().map(|primary| self.args.connect(&primary.info)).collect()
    }

    /// The server that owns a key.
    pub fn node_of(&mut self, key: &str) -> Result<&mut Node, Failure> {
        let Some(primaries) = &mut self.primaries else { return Ok(&mut self.seed) };
        let slot: u16 = self.seed.query(redis::cmd("CLUSTER").arg("KEYSLOT").arg(key))?;
        let owner = primaries.iter_mut().find(|primary| primary.slots.iter().any(|own| own.contains(&slot)));
        let owner = owner.ok_or_else(|| Failure::store("no primary of the cluster owns the key's slot"))?;
        let node = match owner.node.take() {
            Some(node) => node,
            None => self.args.connect(&owner.info)?,
        };
        Ok(owner.node.insert(node))
    }
}

impl Args {
    /// The access for a subcommand that has options of its own.
    pub fn new(url: String, user: Option<String>, password: Option<String>) -> Self {
        Self { redis: url, redis_user: user, password, timeout: Duration::from_secs(5), ..Self::default() }
    }

    fn info(&self) -> Result<ConnectionInfo, Failure> {
        // The message omits the URL, which may contain a password.
        let info = self.redis.as_str().into_connection_info().map_err(|error| {
            let why = error.detail().map_or_else(|| error.to_string(), str::to_owned);
            Failure::usage(format!("--redis or {URL}: expected redis://, rediss:// or unix:///: {why}"))
        })?;
        let mut settings = info.redis_settings().clone().set_skip_set_lib_name();
        if settings.password().is_some() {
            eprintln!(
                "warning: --redis has a password, which every user can read in the list of processes: use {PASSWORD} or \
                 --redis-password-file"
            );
        }
        if let Some(user) = &self.redis_user {
            settings = settings.set_username(user);
        }
        if let Some(password) = &self.password {
            settings = settings.set_password(password);
        } else if let Some(file) = &self.redis_password_file {
            let password = String::from_utf8(read(file)?)
                .map_err(|_| Failure::usage(format!("{}: the password is not UTF-8", file.display())))?;
            settings = settings.set_password(password.trim_end_matches(['\r', '\n']));
        } else if let Ok(password) = std::env::var(PASSWORD)
            && !password.is_empty()
        {
            settings = settings.set_password(password);
        }
        if self.cluster && settings.db() != 0 {
            return Err(Failure::usage("--cluster: a Redis Cluster has only database 0"));
        }
        let is_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        if !is_tls && (self.tls.redis_ca.is_some() || self.tls.redis_client_cert.is_some()) {
            return Err(Failure::usage("--redis-ca, --redis-client-cert: only with --redis rediss://…"));
        }
        let info = info.set_redis_settings(settings);
        if !is_tls {
            return Ok(info);
        }
        let client_tls =
            if let (Some(cert), Some(key)) = (&self.tls.redis_client_cert, &self.tls.redis_client_key) {
                Some(ClientTlsConfig { client_cert: read(cert)?, client_key: read(key)? })
            } else {
                None
            };
        let root_cert = self.tls.redis_ca.as_deref().map(read).transpose()?;
        let client = Client::build_with_tls(info, TlsCertificates { client_tls, root_cert })
            .map_err(|error| Failure::usage(format!("--redis-ca, --redis-client-cert: {error}")))?;
        Ok(client.get_connection_info().clone())
    }

    fn connect(&self, info: &ConnectionInfo) -> Result<Node, Failure> {
        let is_tls = matches!(info.addr(), ConnectionAddr::TcpTls { .. });
        let peer = Peer { name: name_of(info.addr()), timeout: self.timeout, is_tls };
        let connected = Client::open(info.clone()).and_then(|client| {
            let connection = client.get_connection_with_timeout(self.timeout)?;
            connection.set_read_timeout(Some(self.timeout))?;
            connection.set_write_timeout(Some(self.timeout))?;
            Ok(connection)
        });
        match connected {
            Ok(connection) => Ok(Node { peer, connection }),
            Err(error) => Err(peer.failure(&error)),
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

impl Node {
    pub fn name(&self) -> &str {
        &self.peer.name
    }

    pub fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        command.query(&mut self.connection).map_err(|error| self.peer.failure(&error))
    }

    /// Sends a pipeline, in which each command can fail separately.
    pub fn query_each(&mut self, commands: &mut Pipeline) -> Result<Vec<RedisResult<Value>>, Failure> {
        let answers = commands.ignore_errors().query(&mut self.connection);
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
            "the user or the password is refused: check --redis-user, and {PASSWORD} or --redis-password-file ({said})"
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

/// Groups the reply to CLUSTER SLOTS by primary. A missing host means that of the seed.
fn primaries(reply: &Value, seed: &ConnectionInfo) -> Option<Vec<Primary>> {
    let seed_host = endpoint_of(seed).map(|(host, _)| host).unwrap_or_default();
    let mut owned = BTreeMap::<Endpoint, Vec<_>>::new();
    for SlotRange { slots, primary: (host, port) } in parse_slot_ranges(reply)? {
        let host = if host.is_empty() { seed_host.clone() } else { host };
        owned.entry((host, port)).or_default().push(slots);
    }
    let primary = |(endpoint, slots)| Primary { info: info_of(seed, endpoint), slots, node: None };
    Some(owned.into_iter().map(primary).collect())
}

/// The seed's settings for a primary. If the seed is a Unix socket, the primaries are reached by TCP.
fn info_of(seed: &ConnectionInfo, (host, port): Endpoint) -> ConnectionInfo {
    if matches!(seed.addr(), ConnectionAddr::Unix(_)) {
        return seed.clone().set_addr(ConnectionAddr::Tcp(host, port));
    }
    moved_to(seed, (host, port))
}
