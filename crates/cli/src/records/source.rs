//! A *source* is the store that a record command reads, with the configuration that made its
//! records, if one is given.

use std::path::{Path, PathBuf};
use std::time::Duration;

use idempotency::config::{Config, ConfigWarning, DEFAULT_KEY_PREFIX, RedisConfig};
use idempotency::record::encryption::Protection;
use idempotency_options::{
    Client, ConfigFile, Given, Settings, StoreArgs, for_reading, parse_duration,
};
use idempotency_records::scan::bare_digits;
use idempotency_records::seal;
use idempotency_records::store::{Records, Store};

use crate::config_file;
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
pub struct ConfigChoice<'a> {
    pub path: Option<&'a Path>,
    pub filter: Option<&'a str>,
    /// Whether an option has no meaning without a configuration.
    pub is_needed: bool,
}

/// The store that a record command reads. `rules` is `None` without a configuration.
pub struct Source {
    pub settings: Settings,
    pub store: Store,
    pub rules: Option<Rules>,
}

/// A configuration whose records are outside Envoy.
pub struct Rules {
    pub path: PathBuf,
    pub config: Config,
    pub redis: RedisConfig,
    warning: Option<ConfigWarning>,
}

impl Args {
    /// Finds the store and the rules. Looks for a file in the current folder only if the command line is not complete without one.
    pub fn load_source(
        &self,
        wanted: ConfigChoice<'_>,
        output: &Output,
    ) -> Result<Source, Failure> {
        let path = if let Some(path) = wanted.path {
            Some(path.to_owned())
        } else if !self.store.is_named() {
            Some(config_file::find(STORE_OPTION, output)?)
        } else if wanted.is_needed || wanted.filter.is_some() {
            Some(config_file::find("--config FILE", output)?)
        } else {
            None
        };
        let source = self.resolve(path.as_deref(), wanted.filter)?;

        output.warn_of(&source.settings.warnings);
        if let Some(rules) = &source.rules {
            output.warn_of(&rules.warning);
        }
        Ok(source)
    }

    /// Like [`Self::load_source`], but with the file at `path` or none, and without printing anything.
    pub fn resolve(&self, path: Option<&Path>, filter: Option<&str>) -> Result<Source, Failure> {
        let file = path
            .map(|path| ConfigFile::read(path, filter))
            .transpose()?;
        let run = file.as_ref().and_then(|file| file.run.as_ref());
        let settings = Settings::resolve(&Given::from(&self.store), run, Client::Reader)?;

        let Some(store) = settings.store.records(self.timeout)? else {
            return Err(missing_store(path));
        };
        let rules = match path.zip(file) {
            Some((path, file)) => Some(Rules::new(path.to_owned(), &file, &settings)?),
            None => None,
        };

        Ok(Source {
            settings,
            store,
            rules,
        })
    }
}

fn missing_store(config_path: Option<&Path>) -> Failure {
    let Some(path) = config_path else {
        return Failure::usage(format!("{STORE_OPTION} is missing"));
    };
    Failure::usage(format!(
        "{STORE_OPTION} is missing, and {} has no `redis` under `run`, nor a `store`. Records in Envoy's memory can't be read from outside",
        path.display()
    ))
}

impl Source {
    pub fn open(&self) -> Result<Box<dyn Records>, Failure> {
        Ok(self.store.open()?)
    }

    /// The keys that decrypt labels, as far as the configuration names them and the environment has
    /// them.
    pub fn label_keys(&self) -> Protection {
        seal::label_keys(
            self.rules
                .as_ref()
                .and_then(|rules| rules.config.protect.as_ref()),
        )
    }

    /// Adds the `key_prefix` to the 64 digits of a record. Returns `None` for any other text.
    /// If it needs the store, it opens it into `records`, which further calls reuse.
    pub fn key_of_bare_digits(
        &self,
        text: &str,
        records: &mut Option<Box<dyn Records>>,
    ) -> Result<Option<String>, Failure> {
        let Some(digits) = bare_digits(text) else {
            return Ok(None);
        };

        // Without a configuration, the digits may be a whole key under an empty `key_prefix`.
        if self.rules.is_none() {
            let records = match records {
                Some(records) => records,
                None => records.insert(self.open()?),
            };
            if records.read(&digits)?.is_some() {
                return Ok(Some(digits));
            }
        }

        Ok(Some([self.key_prefix(), &digits].concat()))
    }

    pub fn key_prefix(&self) -> &str {
        self.rules
            .as_ref()
            .map_or(DEFAULT_KEY_PREFIX, |rules| &rules.redis.key_prefix)
    }
}

impl Rules {
    pub fn new(path: PathBuf, file: &ConfigFile, settings: &Settings) -> Result<Self, Failure> {
        let config = settings.load(file)?.config;
        let Some(redis) = config.redis().cloned() else {
            return Err(Failure::usage(format!(
                "{}: its store is shared_data: its records are in the memory of the Envoy process and can't be read from outside",
                path.display()
            )));
        };

        Ok(Self {
            path,
            config,
            redis,
            warning: file.warning(),
        })
    }
}
