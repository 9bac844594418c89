//! Where the record commands find the records, and the configuration that made them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency::config::{Config, DEFAULT_KEY_PREFIX, RedisConfig};
use idempotency::record::encryption::Protection;
use idempotency_records::seal;
use idempotency_records::store::{Records, Store};
use idempotency_runner::ProvidedStore;

use crate::args::duration::parse_duration;
use crate::args::store::{StoreArgs, Target, for_reading};
use crate::config_file::{self, ConfigFile};
use crate::exit::Failure;
use crate::output::Output;

const STORE_OPTION: &str = "--store FILE|URL or --redis URL";

/// The way to the store, and how long to wait for it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Records", mut_args = for_reading)]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub store: StoreArgs,
    /// How long to wait for a connection, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    timeout: Duration,
}

/// What the command line says about the configuration.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    pub path: Option<&'a Path>,
    pub filter: Option<&'a str>,
    /// Whether an option has no meaning without a configuration.
    pub is_needed: bool,
}

pub struct Source {
    pub store: Store,
    pub rules: Option<Rules>,
}

/// A configuration whose records are outside Envoy.
pub struct Rules {
    pub path: PathBuf,
    pub config: Config,
    pub redis: RedisConfig,
    pub provided: ProvidedStore,
}

impl Args {
    /// It looks for a file in the current folder only if the command line is not complete without one.
    pub fn source(&self, wanted: Wanted<'_>, output: &Output) -> Result<Source, Failure> {
        let path = match (wanted.path, self.store.is_named()) {
            (Some(path), _) => Some(path.to_owned()),
            (None, false) => Some(config_file::find(STORE_OPTION, output)?),
            (None, true) if wanted.is_needed || wanted.filter.is_some() => {
                Some(config_file::find("--config FILE", output)?)
            }
            (None, true) => None,
        };
        let Some(path) = path else {
            let target =
                self.store.target()?.ok_or_else(|| Failure::usage(format!("{STORE_OPTION} is missing")))?;
            return Ok(Source { store: self.store_of(target)?, rules: None });
        };
        let file = ConfigFile::read(&path, wanted.filter)?;
        let Some(target) = self.store.clone().or(file.run.store.clone()).target()? else {
            return Err(Failure::usage(format!(
                "{STORE_OPTION} is missing, and {} has no `redis` under `run`, nor a `store`. Records in Envoy's memory can't be read from outside",
                path.display()
            )));
        };
        let provided = match &target {
            Target::Redis(_) => ProvidedStore::Redis,
            Target::Database(database) => ProvidedStore::Database { size_limit: database.size_limit },
        };
        Ok(Source { rules: Some(Rules::new(path, &file, provided)?), store: self.store_of(target)? })
    }

    fn store_of(&self, target: Target) -> Result<Store, Failure> {
        Ok(match target {
            Target::Redis(redis) => Store::Redis(Box::new(redis.store(self.timeout)?)),
            Target::Database(database) => {
                Store::Database { location: database.location, timeout: self.timeout }
            }
        })
    }
}

impl Source {
    pub fn open(&self) -> Result<Box<dyn Records>, Failure> {
        Ok(self.store.open()?)
    }

    /// The keys at hand that open sealed labels.
    pub fn label_keys(&self) -> Protection {
        seal::label_keys(self.rules.as_ref().and_then(|rules| rules.config.protect.as_ref()))
    }

    pub fn key_prefix(&self) -> &str {
        self.rules.as_ref().map_or(DEFAULT_KEY_PREFIX, |rules| &rules.redis.key_prefix)
    }
}

impl Rules {
    pub fn new(path: PathBuf, file: &ConfigFile, provided: ProvidedStore) -> Result<Self, Failure> {
        let config = file.load(provided)?.config;
        let Some(redis) = config.redis().cloned() else {
            return Err(Failure::usage(format!(
                "{}: its store is shared_data: its records are in the memory of the Envoy process and can't be read from outside",
                path.display()
            )));
        };
        Ok(Self { path, config, redis, provided })
    }
}
