//! Where the record commands find the records, and the configuration that made them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency::config::{Config, DEFAULT_KEY_PREFIX, RedisConfig};
use idempotency_records::session::{Session, Store};
use idempotency_runner::ProvidedStore;

use crate::args::duration::parse_duration;
use crate::args::store::{StoreArgs, Target, for_reading};
use crate::config_file::{self, ConfigFile};
use crate::exit::Failure;
use crate::output::Output;

/// The way to Redis, and how long to wait for it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Records", mut_args = for_reading)]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub redis: StoreArgs,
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

/// A configuration whose records are in Redis.
pub struct Rules {
    pub path: PathBuf,
    pub config: Config,
    pub redis: RedisConfig,
}

impl Args {
    /// It looks for a file in the current folder only if the command line is not complete without one.
    pub fn source(&self, wanted: Wanted<'_>, output: &Output) -> Result<Source, Failure> {
        let path = match wanted.path {
            Some(path) => path.to_owned(),
            None if !self.redis.is_named() => config_file::find("--redis URL", output)?,
            None if wanted.is_needed || wanted.filter.is_some() => {
                config_file::find("--config FILE", output)?
            }
            None => {
                let Some(Target::Redis(redis)) = self.redis.target()? else {
                    return Err(Failure::usage("not Redis"));
                };
                return Ok(Source { store: redis.store(self.timeout)?, rules: None });
            }
        };
        let file = ConfigFile::read(&path, wanted.filter)?;
        let Some(Target::Redis(redis)) = self.redis.clone().or(file.run.store.clone()).target()? else {
            return Err(Failure::usage(format!(
                "--redis URL is missing, and {} has no `redis` under `run`. Records in Envoy's memory can't be read from outside",
                path.display()
            )));
        };
        Ok(Source { rules: Some(Rules::new(path, &file)?), store: redis.store(self.timeout)? })
    }
}

impl Source {
    pub fn open(&self) -> Result<Session, Failure> {
        Ok(Session::open(self.store.clone())?)
    }

    pub fn key_prefix(&self) -> &str {
        self.rules.as_ref().map_or(DEFAULT_KEY_PREFIX, |rules| &rules.redis.key_prefix)
    }
}

impl Rules {
    pub fn new(path: PathBuf, file: &ConfigFile) -> Result<Self, Failure> {
        let config = file.load(ProvidedStore::Redis)?.config;
        let Some(redis) = config.redis().cloned() else {
            return Err(Failure::usage(format!(
                "{}: its store is shared_data: its records are in the memory of the Envoy process and can't be read from outside",
                path.display()
            )));
        };
        Ok(Self { path, config, redis })
    }
}
