//! The options that name the store: a file, PostgreSQL or Redis.

use std::path::{Path, PathBuf};

use envoy_configuration::starter::RunSetting;
use idempotency::config::parse_size;
use idempotency_records::session::{PASSWORD as REDIS_PASSWORD, URL as REDIS_URL};
use idempotency_runner::{DatabaseOptions, ProvidedStore, StoreOptions};
use idempotency_sql_store::{Location, PASSWORD, URL};
use serde_json::json;

use super::is_given;
use super::member::{Member, given};
use super::redis::{self, RedisArgs};
use crate::exit::Failure;

/// The file of `init --upstream`.
const DEFAULT_FILE: &str = "records.db";
const REDIS_SCHEMES: [&str; 6] =
    ["redis://", "rediss://", "valkey://", "valkeys://", "unix://", "redis+unix://"];
const LEAST_LIMIT: u64 = 1 << 20;
const IN_FILE: &str =
    "a password doesn't belong in the configuration: put it into PGPASSWORD, or into a file of its own";

/// Adapts the options to a subcommand that serves no filter: `#[command(mut_args = for_reading)]`.
pub fn for_reading(arg: clap::Arg) -> clap::Arg {
    if arg.get_id() == "store_limit" { arg.hide(true) } else { arg }
}

#[derive(Debug, Clone, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Records")]
#[group(skip)]
pub struct StoreArgs {
    /// Where the records are: an SQLite file such as records.db, postgres://USER@HOST:PORT/DATABASE, or redis://HOST:PORT.
    #[arg(long, value_name = "FILE|URL", env = URL, hide_env_values = true)]
    store: Option<String>,
    /// A file with the password of the store, in place of PGPASSWORD or REDIS_PASSWORD.
    #[arg(long, value_name = "FILE")]
    store_password_file: Option<PathBuf>,
    /// Beyond this size of a file or of PostgreSQL's table, new keys get 503 [default: 10GiB for a file].
    #[arg(long, value_name = "SIZE", value_parser = parse_limit)]
    store_limit: Option<String>,
    #[command(flatten)]
    redis: RedisArgs,
    /// The folder to which paths in `store` are relative.
    #[arg(skip)]
    folder: PathBuf,
}

/// The store that the options name.
pub enum Target {
    Redis(Box<RedisArgs>),
    Database(DatabaseOptions),
}

impl StoreArgs {
    /// Only an address, for a subcommand that doesn't connect.
    pub fn from_urls(store: Option<&str>, redis: Option<&str>) -> Self {
        Self { store: store.map(str::to_owned), redis: RedisArgs::from_url(redis), ..Self::default() }
    }

    pub fn from_environment() -> Self {
        let [store, redis] = [URL, REDIS_URL].map(|name| std::env::var(name).ok());
        Self::from_urls(store.as_deref(), redis.as_deref())
    }

    pub fn read(member: &mut Member<'_>) -> Self {
        let (redis, folder) = (RedisArgs::read(member), member.folder());
        let store = member.value("store", |text| {
            if redis.is_named() {
                return Err("`redis` names a store too: leave out one of the two".to_owned());
            }
            check_for_file(text, folder).map(|()| text.to_owned())
        });
        Self {
            store,
            store_password_file: member.path("store_password_file"),
            store_limit: member.value("store_limit", parse_limit),
            redis,
            folder: folder.to_owned(),
        }
    }

    /// What [`Self::read`] reads, with a file if no store is named. `place` gives each path as the file needs it.
    pub fn settings(&self, place: impl Fn(&Path) -> PathBuf) -> Result<Vec<RunSetting>, Failure> {
        let path = |path: &Path| place(path).to_string_lossy().into_owned();
        let (store, about) = match self.store.as_deref() {
            None if self.redis.is_named() => (None, ""),
            Some(url) if url.contains("://") => (
                Some(url.to_owned()),
                "The records. A password is in the environment, or in store_password_file.",
            ),
            file => (
                Some(file.map_or_else(|| DEFAULT_FILE.to_owned(), |file| path(file.as_ref()))),
                "The records, which survive a crash. For several instances, take postgres://USER@HOST/DATABASE.",
            ),
        };
        let checked = self.store.iter().try_for_each(|text| check_for_file(text, &self.folder));
        checked.map_err(|why| Failure::usage(format!("--store: {why}")))?;
        Self { store: store.clone(), ..self.clone() }.target()?;
        let all = [
            ("store", json!(store), about),
            ("store_password_file", json!(self.store_password_file.as_deref().map(path)), ""),
            ("store_limit", json!(self.store_limit), "Beyond this size, new keys get 503."),
        ];
        Ok(given(all).into_iter().chain(self.redis.settings(&place)?).collect())
    }

    pub fn is_named(&self) -> bool {
        self.address().is_some() || self.redis.is_named()
    }

    /// These options, completed by those of a file. Another address gets none of the file's credentials.
    pub fn or(self, file: Self) -> Self {
        let is_same = self.address() == file.address() && self.redis.has_address_of(&file.redis);
        // A variable that is left from a Redis must not replace the file's `store`: `target` refuses the two together.
        let is_left_over = self.address().is_none() && self.redis.is_named() && !is_given("--redis");
        if is_left_over
            && file.address().is_some_and(|url| !self.redis.has_address_of(&RedisArgs::from_url(Some(url))))
        {
            return Self { redis: self.redis, ..file };
        }
        if self.is_named() && !is_same {
            return self;
        }
        Self {
            folder: if self.is_named() { self.folder } else { file.folder },
            store: file.store,
            store_password_file: self.store_password_file.or(file.store_password_file),
            store_limit: self.store_limit.or(file.store_limit),
            redis: self.redis.or(file.redis),
        }
    }

    /// The kind of store, as far as the options tell.
    pub fn provided(&self) -> ProvidedStore {
        match self.target() {
            Ok(Some(Target::Redis(redis))) => redis.provided(),
            Ok(Some(Target::Database(database))) => {
                ProvidedStore::Database { size_limit: database.size_limit }
            }
            Ok(None) | Err(_) => ProvidedStore::None,
        }
    }

    /// The checks of [`Self::for_run`] that need no password.
    pub fn check_for_run(&self) -> Result<(), Failure> {
        match self.target()? {
            Some(Target::Redis(redis)) => redis.check_for_envoy(),
            Some(Target::Database(DatabaseOptions { location: Location::Postgres(server), .. })) => {
                server.check_files().map_err(|error| Failure::usage(format!("--store: {error}")))
            }
            Some(Target::Database(_)) | None => Ok(()),
        }
    }

    /// It refuses a Redis that Envoy can't reach.
    pub fn for_run(&self) -> Result<Option<StoreOptions>, Failure> {
        Ok(match self.target()? {
            Some(Target::Redis(redis)) => redis.for_envoy()?.map(Box::new).map(StoreOptions::Redis),
            Some(Target::Database(database)) => Some(StoreOptions::Database(database)),
            None => None,
        })
    }

    /// Checks that the options fit together. A flag overrides a variable of the environment.
    pub fn target(&self) -> Result<Option<Target>, Failure> {
        let (store, redis) = match (
            self.address(),
            self.redis.is_named(),
            is_given("--store"),
            is_given("--redis"),
        ) {
            (Some(_), true, true, true) => {
                return Err(Failure::usage("--store and --redis name a store each: leave out one"));
            }
            (Some(_), true, false, false) => {
                return Err(Failure::usage(format!(
                    "{REDIS_URL} names a store, and so does `run.store` or {URL}: unset one, or choose with --store"
                )));
            }
            (Some(store), _, true, _) | (Some(store), false, ..) => (Some(store), self.redis.with_url(None)),
            _ => (None, self.redis.clone()),
        };
        let redis = if let Some(url) = store.filter(|text| is_redis(text)) {
            redis.with_url(Some(url))
        } else {
            redis
        };
        if redis.is_named() {
            if is_given("--store") && redis.has_password_in_url() {
                return Err(exposed_password(REDIS_PASSWORD));
            }
            if self.store_limit.is_some() {
                return Err(Failure::usage("--store-limit: not for Redis, which has maxmemory"));
            }
            return Ok(Some(Target::Redis(Box::new(
                redis.or_password_file(self.store_password_file.clone()),
            ))));
        }
        redis.refuse_other_options()?;
        match store {
            Some(text) => self.database(text).map(Target::Database).map(Some),
            None if self.store_limit.is_some() || self.store_password_file.is_some() => {
                Err(Failure::usage("--store-limit, --store-password-file: add --store"))
            }
            None => Ok(None),
        }
    }

    fn database(&self, text: &str) -> Result<DatabaseOptions, Failure> {
        let option = if is_given("--store") { "--store" } else { URL };
        let wrong = |why: &str| Failure::usage(format!("{option}: {why}"));
        let mut location = Location::parse(text, &self.folder).map_err(|error| wrong(&error.message))?;
        match &mut location {
            Location::Postgres(server) if server.has_password() && is_given("--store") => {
                return Err(exposed_password(PASSWORD));
            }
            Location::Postgres(server) => server.password_file.clone_from(&self.store_password_file),
            Location::File(_) if self.store_password_file.is_some() => {
                return Err(Failure::usage("--store-password-file: a file has no password"));
            }
            Location::File(_) => {}
        }
        let stated = self.store_limit.as_deref().and_then(|text| parse_size(text).ok());
        Ok(DatabaseOptions { size_limit: stated.or(location.default_size_limit()), location })
    }

    /// An empty variable of the environment is none.
    fn address(&self) -> Option<&str> {
        self.store.as_deref().filter(|text| !text.is_empty() || is_given("--store"))
    }
}

fn exposed_password(variable: &str) -> Failure {
    Failure::usage(format!(
        "--store has a password, which every user can read in the list of processes: put it into {variable}, or into a file for \
         --store-password-file"
    ))
}

fn is_redis(text: &str) -> bool {
    REDIS_SCHEMES.iter().any(|scheme| text.to_ascii_lowercase().starts_with(scheme))
}

fn check_for_file(text: &str, folder: &Path) -> Result<(), String> {
    if is_redis(text) {
        return redis::check_for_file(text).map_err(str::to_owned);
    }
    match Location::parse(text, folder).map_err(|error| error.message)? {
        Location::Postgres(server) if server.has_password() => Err(IN_FILE.to_owned()),
        Location::Postgres(_) | Location::File(_) => Ok(()),
    }
}

fn parse_limit(text: &str) -> Result<String, &'static str> {
    if parse_size(text)? < LEAST_LIMIT { Err("expected at least 1MiB") } else { Ok(text.trim().to_owned()) }
}
