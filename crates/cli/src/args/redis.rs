//! The options that name a Redis and its credentials, for every subcommand that connects to it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_configuration::address::{Address, NO_OPTIONS, Protocol};
use envoy_configuration::starter::RunSetting;
use idempotency_manifest::limits::read;
use idempotency_records::session::{LOGIN_ADVICE, PASSWORD, Store, URL, is_tls};
use idempotency_redis_client::{Access, Certificates, Redis, RedisUrl, Role, UrlError, password_in_file};
use idempotency_runner::{ProvidedStore, RedisOptions};
use redis::ConnectionInfo;
use serde_json::json;

use super::is_given;
use super::member::{Member, given};
use crate::exit::Failure;

/// How long `run` waits for Redis, as the record commands do without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

const IN_FILE: &str =
    "a password doesn't belong in the configuration: put it into REDIS_PASSWORD, or into a file of its own";

/// Adapts the options to a subcommand in which Envoy connects: `#[command(mut_args = for_envoy)]`.
pub fn for_envoy(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "redis" => arg.long_help(None).help(
            "Keep the records in Redis, as --store does with such a URL: redis://USER@HOST:PORT, or rediss:// for TLS. For a \
             cluster, name any node. The password is in REDIS_PASSWORD or a file",
        ),
        "cluster" => arg.help("Redis is a cluster. This is only needed if its user may not call INFO"),
        "sentinel" => arg.hide(true),
        _ => arg,
    }
}

/// The address of Redis and the credentials.
#[derive(Debug, Clone, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(skip)]
pub struct RedisArgs {
    /// The address of Redis: redis://HOST:PORT/DATABASE, rediss:// for TLS, unix:///PATH, or HOST:PORT. Put the password into the
    /// environment variable REDIS_PASSWORD or a file: every user of the machine can read the arguments of a process.
    /// For several Sentinels or nodes of a cluster, repeat the option or separate the URLs with commas.
    #[arg(long, value_name = "URL", env = "IDEMPOTENCY_REDIS_URL", hide_env_values = true)]
    redis: Vec<String>,
    /// Redis is a cluster, and the URL is that of any node.
    #[arg(long)]
    cluster: bool,
    /// The URLs are those of Sentinels, which know the primary by this name.
    #[arg(long, value_name = "NAME", conflicts_with = "cluster", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    sentinel: Option<String>,
    #[command(flatten)]
    tls: TlsFiles,
    /// The name of the Redis ACL user.
    #[arg(long, value_name = "NAME")]
    redis_user: Option<String>,
    /// A file with the password, in place of REDIS_PASSWORD.
    #[arg(long, value_name = "FILE", alias = "password-file")]
    redis_password_file: Option<PathBuf>,
}

/// The files for a TLS connection to Redis.
#[derive(Debug, Clone, Default, PartialEq, clap::Args)]
#[group(skip)]
struct TlsFiles {
    /// Trust only the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    redis_ca: Option<PathBuf>,
    /// The client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_key")]
    redis_client_cert: Option<PathBuf>,
    /// The private key of the client certificate, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_client_cert")]
    redis_client_key: Option<PathBuf>,
}

impl RedisArgs {
    /// Only an address, for a subcommand that doesn't connect.
    pub fn from_url(url: Option<&str>) -> Self {
        Self { redis: url.into_iter().map(str::to_owned).collect(), ..Self::default() }
    }

    /// The same options with another address.
    pub fn with_url(&self, url: Option<&str>) -> Self {
        Self { redis: Self::from_url(url).redis, ..self.clone() }
    }

    pub fn or_password_file(self, file: Option<PathBuf>) -> Self {
        Self { redis_password_file: self.redis_password_file.or(file), ..self }
    }

    pub fn has_password_in_url(&self) -> bool {
        self.redis
            .iter()
            .flat_map(|list| RedisUrl::parse_list(list))
            .flatten()
            .any(|url| url.password().is_some())
    }

    pub fn has_address_of(&self, other: &Self) -> bool {
        self.redis == other.redis || !(self.is_named() || other.is_named())
    }

    pub fn read(member: &mut Member<'_>) -> Self {
        let url = member.value("redis", |text| check_for_file(text).map(|()| text.to_owned()));
        Self {
            cluster: member.flag("cluster"),
            redis_user: member.text("redis_user"),
            redis_password_file: member.path("redis_password_file"),
            tls: TlsFiles {
                redis_ca: member.path("redis_ca"),
                redis_client_cert: member.path("redis_client_cert"),
                redis_client_key: member.path("redis_client_key"),
            },
            ..Self::from_url(url.as_deref())
        }
    }

    /// What [`Self::read`] reads. `place` gives each path as the file needs it.
    pub fn settings(&self, place: impl Fn(&Path) -> PathBuf) -> Result<Vec<RunSetting>, Failure> {
        if self.is_named() && self.envoy_address()?.is_some_and(|address| address.password.is_some()) {
            return Err(Failure::usage(format!("--redis: {IN_FILE}")));
        }
        let path = |path: &Option<PathBuf>| {
            json!(path.as_deref().map(|path| place(path).to_string_lossy().into_owned()))
        };
        let all = [
            (
                "redis",
                json!(self.redis.first()),
                "The records. A password is in REDIS_PASSWORD, or in redis_password_file.",
            ),
            ("cluster", json!(self.cluster.then_some(true)), ""),
            ("redis_user", json!(self.redis_user), ""),
            ("redis_password_file", path(&self.redis_password_file), ""),
            ("redis_ca", path(&self.tls.redis_ca), ""),
            ("redis_client_cert", path(&self.tls.redis_client_cert), ""),
            ("redis_client_key", path(&self.tls.redis_client_key), ""),
        ];
        Ok(given(all))
    }

    /// Whether there is an address. An empty variable of the environment is none.
    pub fn is_named(&self) -> bool {
        self.redis.iter().any(|text| !text.is_empty() || is_in_arguments())
    }

    /// These options, completed by those of a file, whose address they take.
    pub fn or(self, file: Self) -> Self {
        Self {
            redis: file.redis,
            cluster: self.cluster || file.cluster,
            sentinel: self.sentinel,
            redis_user: self.redis_user.or(file.redis_user),
            redis_password_file: self.redis_password_file.or(file.redis_password_file),
            tls: TlsFiles {
                redis_ca: self.tls.redis_ca.or(file.tls.redis_ca),
                redis_client_cert: self.tls.redis_client_cert.or(file.tls.redis_client_cert),
                redis_client_key: self.tls.redis_client_key.or(file.tls.redis_client_key),
            },
        }
    }

    /// The kind of store, as far as the options tell.
    pub fn provided(&self) -> ProvidedStore {
        if self.cluster { ProvidedStore::RedisCluster } else { ProvidedStore::Redis }
    }

    /// The checks of [`Self::for_envoy`] that need no password.
    pub fn check_for_envoy(&self) -> Result<(), Failure> {
        self.envoy_address()?.map_or(Ok(()), |address| self.tls.certificates(address.is_tls).map(drop))
    }

    /// Starts a client that connects in the background, and again after each failure.
    pub fn open(&self, min_replicas: u32) -> Result<Redis, Failure> {
        Redis::start(self.access()?, min_replicas).map_err(Failure::usage)
    }

    /// The way to the records.
    pub fn store(&self, timeout: Duration) -> Result<Store, Failure> {
        Ok(Store { access: self.access()?, timeout, cluster_option: self.cluster_option() })
    }

    /// For a subcommand in which Envoy connects too, and Redis is optional. It refuses what Envoy can't reach.
    pub fn for_envoy(&self) -> Result<Option<RedisOptions>, Failure> {
        let Some(address) = self.envoy_address()? else { return Ok(None) };
        let address = self.with_login(address)?;
        let servers = servers(&[address.to_string()], address.user.as_deref(), address.password.as_deref())?;
        // Envoy keeps the password with which it starts, so the command does too.
        let access = Access { password_file: None, ..self.access_to(servers)? };
        let store = Store { access, timeout: DEFAULT_TIMEOUT, cluster_option: "--cluster" };
        Ok(Some(RedisOptions { address, store }))
    }

    fn envoy_address(&self) -> Result<Option<Address>, Failure> {
        let option = ["--redis", "--store"].into_iter().find(|option| is_given(option)).unwrap_or(URL);
        match self.redis.as_slice() {
            _ if self.sentinel.is_some() => {
                Err(Failure::usage("--sentinel: Envoy's Redis client can't ask Sentinels"))
            }
            _ if !self.is_named() => Ok(None),
            [text] => envoy_address(option, text).map(Some),
            _ => Err(Failure::usage("--redis: give one address; for a cluster, that of any node")),
        }
    }

    /// Completes the user and the password with which Envoy logs in.
    fn with_login(&self, mut address: Address) -> Result<Address, Failure> {
        if address.password.is_some() && is_in_arguments() {
            return Err(Failure::usage(format!(
                "--redis has a password, which every user can read in the list of processes: put it into {PASSWORD}, \
                 or into a file for --redis-password-file"
            )));
        }
        let password = self.password()?;
        if let (Some(file), Some("")) = (&self.redis_password_file, password.as_deref()) {
            let file = file.display();
            return Err(Failure::usage(format!(
                "{file}: the file is empty: write the password of Redis into it"
            )));
        }
        address.password = password.or(address.password);
        address.user = self.redis_user.clone().or(address.user);
        if address.password.is_none() && address.user.as_ref().is_some_and(|user| user != "default") {
            return Err(Failure::usage(format!(
                "the user of Redis needs a password: set {PASSWORD}, or name a file with --redis-password-file"
            )));
        }
        Ok(address)
    }

    pub fn refuse_other_options(&self) -> Result<(), Failure> {
        let files = [&self.redis_password_file, &self.tls.redis_ca, &self.tls.redis_client_cert];
        if self.cluster
            || self.sentinel.is_some()
            || self.redis_user.is_some()
            || files.iter().any(|file| file.is_some())
        {
            return Err(Failure::usage("the options for Redis need its address: add --redis URL"));
        }
        Ok(())
    }

    /// Checks the options, and reads the files that they name.
    fn access(&self) -> Result<Access, Failure> {
        if is_in_arguments() && self.has_password_in_url() {
            eprintln!(
                "warning: --redis has a password, which every user can read in the list of processes: use {PASSWORD} or \
                 --redis-password-file"
            );
        }
        self.access_to(servers(&self.redis, self.redis_user.as_deref(), self.password()?.as_deref())?)
    }

    fn access_to(&self, servers: Vec<ConnectionInfo>) -> Result<Access, Failure> {
        let role =
            if self.cluster { Role::ClusterNodes } else { Role::of(servers.len(), self.sentinel.clone()) };
        if role == Role::ClusterNodes && servers.iter().any(|server| server.redis_settings().db() != 0) {
            let option = self.cluster_option();
            return Err(Failure::usage(format!("{option}: a Redis Cluster has only database 0")));
        }
        let with_tls = servers.iter().filter(|server| is_tls(server)).count();
        if with_tls != 0 && with_tls != servers.len() {
            return Err(Failure::usage(format!(
                "--redis or {URL}: either all URLs begin with rediss://, or none"
            )));
        }
        let certificates = self.tls.certificates(with_tls != 0)?;
        let password_file = self.redis_password_file.clone();
        Ok(Access { servers, role, certificates, password_file, login_advice: LOGIN_ADVICE })
    }

    /// The option that makes this Redis a cluster, if it is one.
    const fn cluster_option(&self) -> &'static str {
        if self.cluster { "--cluster" } else { "several URLs without --sentinel" }
    }

    fn password(&self) -> Result<Option<String>, Failure> {
        let Some(file) = &self.redis_password_file else {
            return Ok(std::env::var(PASSWORD).ok().filter(|password| !password.is_empty()));
        };
        let password = String::from_utf8(read(file)?)
            .map_err(|_| Failure::usage(format!("{}: the password is not UTF-8", file.display())))?;
        Ok(Some(password_in_file(&password).to_owned()))
    }
}

impl TlsFiles {
    fn certificates(&self, is_tls: bool) -> Result<Certificates, Failure> {
        if self.redis_client_cert.is_some() != self.redis_client_key.is_some() {
            return Err(Failure::usage("--redis-client-cert and --redis-client-key need each other"));
        }
        let client = self.redis_client_cert.clone().zip(self.redis_client_key.clone());
        let certificates = Certificates { authorities: self.redis_ca.clone(), client };
        if certificates.authorities.is_none() && certificates.client.is_none() {
            return Ok(certificates);
        }
        if !is_tls {
            return Err(Failure::usage("--redis-ca, --redis-client-cert: only with --redis rediss://…"));
        }
        for file in [&self.redis_client_cert, &self.redis_client_key, &self.redis_ca].into_iter().flatten() {
            read(file)?;
        }
        certificates
            .check()
            .map_err(|error| Failure::usage(format!("--redis-ca, --redis-client-cert: {error}")))?;
        Ok(certificates)
    }
}

/// Whether the addresses are in the list of processes, and not only in the environment.
fn is_in_arguments() -> bool {
    is_given("--redis") || is_given("--store")
}

/// The servers in lists of addresses. A `user` or a `password` replaces that of each URL.
fn servers(
    lists: &[String],
    user: Option<&str>,
    password: Option<&str>,
) -> Result<Vec<ConnectionInfo>, Failure> {
    let wrong = |why: UrlError| {
        Failure::usage(format!(
            "--redis or {URL}: expected HOST:PORT, redis://, rediss:// or unix:///: {why}"
        ))
    };
    let mut servers = Vec::new();
    for list in lists {
        for url in RedisUrl::parse_list(list).map_err(wrong)? {
            let server = url.connection_info().map_err(wrong)?;
            let mut settings = server.redis_settings().clone().set_skip_set_lib_name();
            if let Some(user) = user {
                settings = settings.set_username(user);
            }
            if let Some(password) = password {
                settings = settings.set_password(password);
            }
            servers.push(server.set_redis_settings(settings));
        }
    }
    Ok(servers)
}

/// The address in a URL, if Envoy's Redis client can reach it.
pub fn envoy_address(option: &str, text: &str) -> Result<Address, Failure> {
    parse_for_envoy(text).map_err(|why| Failure::usage(format!("{option}: {why}")))
}

pub fn check_for_file(text: &str) -> Result<(), &'static str> {
    if parse_for_envoy(text)?.password.is_some() { Err(IN_FILE) } else { Ok(()) }
}

fn parse_for_envoy(text: &str) -> Result<Address, &'static str> {
    const MALFORMED: &str = "expected HOST:PORT, redis://HOST:PORT or rediss://HOST:PORT";
    let url = RedisUrl::parse(text).map_err(|_| MALFORMED)?;
    let (host, port) = url.host_and_port().ok_or(MALFORMED)?;
    if url.has_options() {
        return Err(NO_OPTIONS);
    }
    if !url.has_default_database() {
        return Err("Envoy's Redis client can only use database 0: leave out the database");
    }
    let mut address = Address::new(Protocol::Redis, url.is_tls(), &host, port).ok_or(MALFORMED)?;
    (address.user, address.password) = (url.user(), url.password());
    Ok(address)
}
