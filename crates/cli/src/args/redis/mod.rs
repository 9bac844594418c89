//! The options that name a Redis and its credentials, for every subcommand that connects to it.

mod access;
mod envoy;

use std::path::{Path, PathBuf};

use envoy_configuration::starter::RunSetting;
use idempotency_redis_client::RedisUrl;
use idempotency_runner::ProvidedStore;
use serde_json::json;

pub use self::envoy::{check_for_file, envoy_address};
use super::is_given;
use super::member::{Member, given};
use crate::exit::Failure;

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
}

/// Whether the addresses are in the list of processes, and not only in the environment.
fn is_in_arguments() -> bool {
    is_given("--redis") || is_given("--store")
}
