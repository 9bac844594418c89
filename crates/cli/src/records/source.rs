//! The store that a record command reads, with the configuration that made its records, if one is
//! given.

use std::path::{Path, PathBuf};
use std::time::Duration;

use envoy_yaml::File;
use idempotency::config::{Config, ConfigWarning, DEFAULT_KEY_PREFIX, RedisConfig};
use idempotency::record::encryption::Encryption;
use idempotency_protect::folder::LastOutput;
use idempotency_protect::folder::envoy_file::{self, STORE_OPTION};
use idempotency_records::scan::bare_id;
use idempotency_records::seal;
use idempotency_records::store::{Records, Store};
use idempotency_settings::{
    Client, ConfigFile, Given, Settings, StoreArgs, for_reading, parse_duration,
};

use super::name::RecordName;
use crate::config_file;
use crate::exit::Failure;
use crate::output::Output;

/// The way to the store, and how long to wait for it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Records", mut_args = for_reading)]
#[group(skip)]
pub struct Args {
    #[command(flatten)]
    pub store: StoreArgs,
    /// How long to wait for a connection to the store, and for each of its replies.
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
    /// Whether the store is the one to which the configuration leads Envoy.
    pub is_of_envoy: bool,
    /// The admin interface of the last output of `protect`, if the configuration is that.
    pub admin: Option<String>,
    /// Says that this output lacks edits.
    pub unapplied: Option<String>,
}

/// Asks a store about names. It connects only once that is needed.
pub struct Lookup<'s> {
    source: &'s Source,
    records: Option<Box<dyn Records>>,
}

/// A configuration whose records are outside Envoy.
pub struct Rules {
    pub path: PathBuf,
    pub config: Config,
    pub redis: RedisConfig,
    warning: Option<ConfigWarning>,
}

impl Args {
    /// Finds the store and the rules. Looks for a file in the current folder only if the command
    /// line is not complete without one.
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
        // Only a file that the user has named may choose the passwords that are read.
        let follows_envoy = wanted.path.is_some();
        let source = self.read_source(path.as_deref(), wanted.filter, follows_envoy)?;

        output.warn_of(&source.unapplied);
        output.warn_of(&source.settings.warnings);
        if let Some(rules) = &source.rules {
            output.warn_of(&rules.warning);
        }
        if source.is_of_envoy {
            source.announce(output);
        }
        Ok(source)
    }

    /// Like [`Self::load_source`], for a command that changes records. It always names the store.
    pub fn load_source_to_change(
        &self,
        wanted: ConfigChoice<'_>,
        output: &Output,
    ) -> Result<Source, Failure> {
        let source = self.load_source(wanted, output)?;
        if !source.is_of_envoy {
            source.announce(output);
        }
        Ok(source)
    }

    /// Like [`Self::load_source`], but with the file at `path` or none, and without printing
    /// anything.
    pub fn resolve(&self, path: Option<&Path>, filter: Option<&str>) -> Result<Source, Failure> {
        self.read_source(path, filter, false)
    }

    /// With `follows_envoy`, a store that nothing else names is the one to which the file leads
    /// Envoy.
    fn read_source(
        &self,
        path: Option<&Path>,
        filter: Option<&str>,
        follows_envoy: bool,
    ) -> Result<Source, Failure> {
        let file = path.map(File::read).transpose()?;
        if let Some(last) = file
            .as_ref()
            .map(LastOutput::read_for)
            .transpose()?
            .flatten()
        {
            return self.source_of_output(&last);
        }

        let file = file
            .map(|file| ConfigFile::parse(file, filter))
            .transpose()?;
        let run = file.as_ref().and_then(|file| file.run.as_ref());

        let of_envoy = match &file {
            Some(file) if follows_envoy && run.is_none() && !self.store.is_named() => {
                envoy_file::settings(file, &self.store.options)?
            }
            Some(_) | None => None,
        };
        let is_of_envoy = of_envoy.is_some();
        let settings = match of_envoy {
            Some(settings) => settings,
            None => Settings::resolve(&Given::from(&self.store), run, Client::Reader)?,
        };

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
            is_of_envoy,
            admin: None,
            unapplied: None,
        })
    }

    /// The rules of the last output of `protect`, and its store unless a flag names one.
    fn source_of_output(&self, last: &LastOutput) -> Result<Source, Failure> {
        last.check_owner()?;

        let is_of_envoy = !self.store.is_named();
        let settings = match last.store() {
            Some(store) => Some(Settings::for_envoy_store(
                &self.store,
                store,
                &last.folder,
                Client::Reader,
            )?),
            None if is_of_envoy => envoy_file::settings(&last.file, &self.store.options)?,
            None => Some(Settings::resolve(
                &Given::from(&self.store),
                None,
                Client::Reader,
            )?),
        };
        let settings = settings.unwrap_or_default();

        let Some(store) = settings.store.records(self.timeout)? else {
            return Err(Failure::usage(format!(
                "{} has the embedded store, and records in Envoy's memory can't be read from outside: give envoy.store the URL of \
                 Redis or PostgreSQL",
                last.path.display()
            )));
        };

        Ok(Source {
            rules: Some(Rules::new(last.path.clone(), &last.file, &settings)?),
            settings,
            store,
            is_of_envoy,
            admin: last.admin().ok(),
            unapplied: last.warning(),
        })
    }
}

fn missing_store(config_path: Option<&Path>) -> Failure {
    let Some(path) = config_path else {
        return Failure::usage(format!("{STORE_OPTION} is missing"));
    };
    Failure::usage(format!(
        "{STORE_OPTION} is missing, and {} has no `redis` under `run`, nor a `store`. Pass the file that `run` prints at its start. Records in Envoy's memory can't be read from outside",
        path.display()
    ))
}

impl Source {
    pub fn open(&self) -> Result<Box<dyn Records>, Failure> {
        Ok(self.store.open()?)
    }

    /// The keys that decrypt labels, as far as the configuration names them and the environment has
    /// them.
    pub fn label_keys(&self) -> Encryption {
        seal::label_keys(
            self.rules
                .as_ref()
                .and_then(|rules| rules.config.protect.as_ref()),
        )
    }

    pub fn lookup(&self) -> Lookup<'_> {
        Lookup {
            source: self,
            records: None,
        }
    }

    /// Says on standard error which server or file has the records.
    fn announce(&self, output: &Output) {
        let origin = match &self.rules {
            Some(rules) if self.is_of_envoy => format!(", which {} names", rules.path.display()),
            Some(_) | None => String::new(),
        };
        output.print_error(&format!(
            "using {} at {}{origin}",
            self.store.kind().name(),
            self.store.name()
        ));
    }

    pub fn key_prefix(&self) -> &str {
        self.rules
            .as_ref()
            .map_or(DEFAULT_KEY_PREFIX, |rules| &rules.redis.key_prefix)
    }
}

impl Lookup<'_> {
    /// Adds the `key_prefix` to a full record ID. Returns `None` for any other text.
    pub fn name_for_bare_id(&mut self, text: &str) -> Result<Option<RecordName>, Failure> {
        let Some(record_id) = bare_id(text) else {
            return Ok(None);
        };

        // Without a configuration, the ID may be a whole name under an empty `key_prefix`.
        if self.source.rules.is_none() && self.has_record(&record_id)? {
            return Ok(Some(RecordName(record_id)));
        }

        Ok(Some(RecordName::new(self.source.key_prefix(), &record_id)))
    }

    pub fn has_record(&mut self, key: &str) -> Result<bool, Failure> {
        let records = match &mut self.records {
            Some(records) => records,
            None => self.records.insert(self.source.open()?),
        };

        Ok(records.read(key)?.is_some())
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
