//! The options that name the store: a file, PostgreSQL or Redis.

use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, FromArgMatches};
use idempotency::config::{ConfigWarning, parse_size};
use idempotency_records::session::URL as REDIS_URL;
use idempotency_sql_store::URL as STORE_URL;
use serde_json::json;

use super::OptionSource;
use super::codec::{Codec, only_a_flag, path, switch, text, value};
use super::declare::options;
use crate::address::{EMBEDDED, check_redis_for_file, check_store_for_file, is_url};

const MIN_LIMIT_BYTES: u64 = 1 << 20;
const RECORDS_HEADING: &str = "Records";
const REDIS_HEADING: &str = "Redis";

options! {
    pub struct StoreOptions {
        /// The store for the records. Pass an SQLite file such as records.db,
        /// postgres://USER@HOST:PORT/DATABASE, or redis://HOST:PORT.
        #[arg(long, value_name = "FILE|URL", env = STORE_URL, hide_env_values = true, help_heading = RECORDS_HEADING)]
        store: Option<String> =
            file_or_url().comment("The SQLite file for the records, which survive a crash. For several instances, use postgres://USER@HOST/DATABASE."),

        /// Read the store's password from this file, instead of from PGPASSWORD or REDIS_PASSWORD.
        #[arg(long, value_name = "FILE", help_heading = RECORDS_HEADING)]
        store_password_file: Option<PathBuf> = path(),

        /// The size limit of the SQLite file or the PostgreSQL table. Above this size, requests
        /// with new keys get 503 [default: 10GiB for SQLite].
        #[arg(long, value_name = "SIZE", value_parser = parse_limit, help_heading = RECORDS_HEADING)]
        store_limit: Option<String> = value(parse_limit).comment("When the store reaches this size, requests with new keys get 503."),

        /// The address of Redis, as redis://HOST:PORT/DATABASE, unix:///PATH or HOST:PORT. Use
        /// rediss:// for TLS. Put the password into the environment variable REDIS_PASSWORD or into
        /// a file, because every user of the machine can read the arguments of a process. For
        /// several Sentinels or cluster nodes, repeat the option or separate the URLs with commas.
        #[arg(long, value_name = "URL", env = REDIS_URL, hide_env_values = true, help_heading = REDIS_HEADING)]
        redis: Vec<String> = single_redis_url().comment("The Redis for the records. Put its password into REDIS_PASSWORD, or set redis_password_file."),

        /// Connect to a Redis Cluster. The URL can point to any node.
        #[arg(long, help_heading = REDIS_HEADING)]
        cluster: bool = switch(),

        /// Connect through Redis Sentinel, and ask for the primary with this name. The URLs must
        /// then point to the Sentinels.
        #[arg(long, value_name = "NAME", conflicts_with = "cluster", value_parser = NonEmptyStringValueParser::new(), help_heading = REDIS_HEADING)]
        sentinel: Option<String> = only_a_flag(),

        /// The name of the Redis ACL user.
        #[arg(long, value_name = "NAME", help_heading = REDIS_HEADING)]
        redis_user: Option<String> = text(),

        /// Read the Redis password from this file, instead of from REDIS_PASSWORD.
        #[arg(long, value_name = "FILE", help_heading = REDIS_HEADING)]
        redis_password_file: Option<PathBuf> = path(),

        /// Trust only the CAs in this PEM file.
        #[arg(long, value_name = "FILE", help_heading = REDIS_HEADING)]
        redis_ca: Option<PathBuf> = path(),

        /// The client certificate, as a PEM file.
        #[arg(long, value_name = "FILE", requires = "redis_client_key", help_heading = REDIS_HEADING)]
        redis_client_cert: Option<PathBuf> = path(),

        /// The private key of the client certificate, as a PEM file.
        #[arg(long, value_name = "FILE", requires = "redis_client_cert", help_heading = REDIS_HEADING)]
        redis_client_key: Option<PathBuf> = path(),
    }
}

impl StoreOptions {
    /// Whether `store` or `redis` gives the address of a store.
    pub const fn is_named(&self) -> bool {
        self.store.is_some() || !self.redis.is_empty()
    }
}

/// Reads and writes `store`. It stays text, not a path, because a URL can name files too.
fn file_or_url() -> Codec<Option<String>> {
    Codec::new(
        |reader, name| {
            let has_redis = reader.has("redis");
            let folder = reader.folder();

            reader.value(name, |text| {
                if has_redis {
                    return Err("`redis` names a store too: leave out one of the two".to_owned());
                }
                check_store_for_file(text, folder).map(|()| text.to_owned())
            })
        },
        |text, rebase| match text.as_deref() {
            Some(path) if !is_url(path) => json!(rebase(path.as_ref()).to_string_lossy()),
            url => json!(url),
        },
    )
}

/// Reads and writes `redis` as a single URL, because Envoy takes only one address.
fn single_redis_url() -> Codec<Vec<String>> {
    let parse = |text: &str| check_redis_for_file(text).map(|()| text.to_owned());
    Codec::new(
        move |reader, name| Vec::from_iter(reader.value(name, parse)),
        |urls, _| json!(urls.first()),
    )
}

pub fn parse_limit(text: &str) -> Result<String, &'static str> {
    if parse_size(text)? < MIN_LIMIT_BYTES {
        Err("expected at least 1MiB")
    } else {
        Ok(text.trim().to_owned())
    }
}

/// Hides `--store-limit` where no filter is served: `#[command(mut_args = for_reading)]`.
pub fn for_reading(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "store_limit" => arg.hide(true),
        _ => arg,
    }
}

/// Adapts the help where Envoy connects to the store: `#[command(mut_args = for_envoy)]`.
pub fn for_envoy(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "redis" => arg.long_help(None).help(
            "Keep the records in Redis, as --store does with a Redis URL. Pass redis://USER@HOST:PORT, or use rediss:// for TLS. \
             For a cluster, specify any node. Put the password into REDIS_PASSWORD or into a file",
        ),
        "store" => arg.long_help(None).help(
            "The store for the records. Pass an SQLite file such as records.db, postgres://USER@HOST:PORT/DATABASE, or \
             redis://HOST:PORT. With the word embedded, they are in Envoy's memory, so a retry runs again after a restart",
        ),
        "cluster" => arg.help("Connect to a Redis Cluster. You need this only if the Redis user may not call INFO"),
        "sentinel" => arg.hide(true),
        _ => arg,
    }
}

/// The options of the store on the command line and in the environment. Flatten it into the
/// arguments of a subcommand.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoreArgs {
    pub options: StoreOptions,
    /// The names of the options that come from environment variables.
    set_by_env: Vec<&'static str>,
}

impl StoreArgs {
    /// An empty environment variable counts as unset.
    fn new(mut options: StoreOptions, is_from_env: impl Fn(&str) -> bool) -> Self {
        if options.store.as_deref() == Some("") && is_from_env("store") {
            options.store = None;
        }
        options
            .redis
            .retain(|text| !(text.is_empty() && is_from_env("redis")));

        let set_by_env = options
            .given()
            .into_iter()
            .filter(|name| is_from_env(name))
            .collect();
        Self {
            options,
            set_by_env,
        }
    }

    /// For a subcommand that has flags of its own for these options.
    pub const fn from_flags(options: StoreOptions) -> Self {
        Self {
            options,
            set_by_env: Vec::new(),
        }
    }

    /// For a subcommand whose only flags are `--store` and `--redis`.
    pub fn from_addresses(store: Option<String>, redis: Option<String>) -> Self {
        Self::from_flags(StoreOptions {
            store,
            redis: Vec::from_iter(redis),
            ..StoreOptions::default()
        })
    }

    pub fn from_environment() -> Self {
        let store = std::env::var(STORE_URL).ok();
        let redis = std::env::var(REDIS_URL).ok();
        Self::new(Self::from_addresses(store, redis).options, |_| true)
    }

    /// Returns a warning for each environment variable that is set, but that `subcommand` ignores.
    pub fn unread_variables(subcommand: &str) -> Vec<ConfigWarning> {
        let env = Self::from_environment();
        let warning = |name: &&str| ConfigWarning {
            path: env_var_name(name).to_owned(),
            message: format!("has no effect on `{subcommand}`, but `run` takes its store"),
        };
        env.set_by_env.iter().map(warning).collect()
    }

    pub const fn is_named(&self) -> bool {
        self.options.is_named()
    }

    /// Whether `--store` asks for Envoy's memory. An existing file of that name may hold records, so
    /// it comes first.
    pub fn is_embedded(&self) -> bool {
        self.options.store.as_deref() == Some(EMBEDDED) && !Path::new(EMBEDDED).is_file()
    }

    /// Whether the option comes from a flag or the environment. `None` if it is not set.
    pub fn source(&self, name: &str) -> Option<OptionSource> {
        if !self.options.given().contains(&name) {
            None
        } else if self.set_by_env.contains(&name) {
            Some(OptionSource::Variable)
        } else {
            Some(OptionSource::Flag)
        }
    }

    /// Names the flag, variable or setting that `store` or `redis` comes from, for messages.
    pub(crate) fn named_by(&self, name: &str) -> &'static str {
        match (self.source(name), name) {
            (Some(OptionSource::Variable), _) => env_var_name(name),
            (Some(OptionSource::Flag), "store") => "--store",
            (Some(OptionSource::Flag), _) => "--redis",
            (Some(OptionSource::File) | None, "store") => "run.store",
            (Some(OptionSource::File) | None, _) => "run.redis",
        }
    }
}

impl clap::Args for StoreArgs {
    fn augment_args(command: Command) -> Command {
        StoreOptions::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        StoreOptions::augment_args_for_update(command)
    }
}

impl FromArgMatches for StoreArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_from_env = |name: &str| matches.value_source(name) == Some(ValueSource::EnvVariable);
        let options = StoreOptions::from_arg_matches(matches)?;
        Ok(Self::new(options, is_from_env))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn env_var_name(option: &str) -> &'static str {
    match option {
        "store" => STORE_URL,
        _ => REDIS_URL,
    }
}
