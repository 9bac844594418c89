//! Decides which store is meant: a flag overrides a variable, and both override the file.

use std::path::Path;

use envoy_yaml::InputError;
use idempotency::config::{ConfigWarning, parse_size};
use idempotency_records::session::{PASSWORD as REDIS_PASSWORD, URL as REDIS_URL};
use idempotency_sql_store::{Location, PASSWORD, URL as STORE_URL};

use super::{Database, RedisStore, Store};
use crate::address::is_redis;
use crate::invalid_option::{flag_name, usage};
use crate::options::{OptionSource, StoreArgs, StoreOptions};
use crate::reader::Section;

const ADDRESSES: [&str; 2] = ["store", "redis"];

/// Who connects to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// Envoy, whose client of Redis can do less than the command's.
    Envoy,
    /// The store service.
    Service,
    /// A subcommand that reads and changes records, and claims no key.
    Reader,
}

/// The options of the store that a file has.
#[derive(Clone, Copy)]
pub struct FileOptions<'a> {
    pub section: Section,
    pub options: &'a StoreOptions,
    /// The folder to which its paths are relative.
    pub folder: &'a Path,
}

/// The options and warnings that are collected while the store is chosen.
struct Choice<'a> {
    given: &'a StoreArgs,
    /// The given options, and those of the file that apply.
    options: StoreOptions,
    /// The section of the file, for messages.
    section: Section,
    client: Client,
    warnings: Vec<ConfigWarning>,
}

impl Store {
    /// Decides which store the flags, the variables and the file mean. Returns it with a warning
    /// for each option without effect.
    pub(crate) fn choose(
        given: &StoreArgs,
        file: Option<FileOptions<'_>>,
        client: Client,
    ) -> Result<(Self, Vec<ConfigWarning>), InputError> {
        let mut choice = Choice {
            given,
            options: given.options.clone(),
            section: file.map_or(Section::Run, |file| file.section),
            client,
            warnings: Vec::new(),
        };

        let address = choice.merge_file(file.map(|file| file.options))?;
        let folder = match file {
            Some(file) if !given.is_named() => file.folder,
            _ => Path::new(""),
        };

        let store = if address == Some("redis") {
            choice.build_redis("redis", &choice.options.redis.clone())?
        } else {
            match choice.options.store.clone() {
                Some(url) if is_redis(&url) => choice.build_redis("store", &[url])?,
                Some(_) if client == Client::Envoy && given.is_embedded() => choice.unnamed()?,
                Some(text) => choice.build_database(&text, folder)?,
                None => choice.unnamed()?,
            }
        };
        Ok((store, choice.warnings))
    }
}

impl Choice<'_> {
    /// Merges the file's options into the given ones, unless a flag or a variable names another
    /// store. Returns which option has the address: `store`, `redis`, or neither.
    fn merge_file(
        &mut self,
        file: Option<&StoreOptions>,
    ) -> Result<Option<&'static str>, InputError> {
        let given = self.given_address(file)?;

        if let Some(file) = file {
            let options = &self.given.options;
            let is_other_address = options.store != file.store || options.redis != file.redis;
            match given {
                // Another address gets none of the file's credentials.
                Some(name) if is_other_address => self.warn_of_ignored_file_options(file, name),
                _ => self.options = options.or(file),
            }
        }

        if given.is_some() {
            return Ok(given);
        }
        let names = self.options.given();
        Ok(ADDRESSES.into_iter().find(|name| names.contains(name)))
    }

    /// The option whose address counts, of those on the command line and in the environment.
    fn given_address(
        &self,
        file: Option<&StoreOptions>,
    ) -> Result<Option<&'static str>, InputError> {
        let in_file = file.and_then(|file| file.store.as_deref());
        let differs_from_file = in_file.is_some_and(|url| self.given.options.redis != [url]);

        match (self.given.source("store"), self.given.source("redis")) {
            (Some(OptionSource::Flag), Some(OptionSource::Flag)) => Err(usage(
                "--store and --redis name a store each: leave out one",
            )),
            (_, Some(OptionSource::Flag)) => Ok(Some("redis")),
            (Some(OptionSource::Flag), _) | (Some(_), None) => Ok(Some("store")),
            (Some(_), Some(_)) => Err(ambiguous_store()),
            // A variable that is left from a Redis must not replace the file's `store`.
            (None, Some(_)) if differs_from_file => Err(ambiguous_store()),
            (None, Some(_)) => Ok(Some("redis")),
            (None, None) => Ok(None),
        }
    }

    /// Warns of each option of the file that is ignored because the flag or variable `address`
    /// names another store. No warning is needed for the file's own address, for an overridden
    /// option, or for a size limit that a reader would not use anyway.
    fn warn_of_ignored_file_options(&mut self, file: &StoreOptions, address: &str) {
        let why = format!(
            "has no effect, because {} names the store",
            self.named_by(address)
        );

        for name in file.given() {
            let is_for_writers = name == "store_limit" && self.client == Client::Reader;
            if !ADDRESSES.contains(&name) && !is_for_writers && self.given.source(name).is_none() {
                self.warnings.push(ConfigWarning {
                    path: self.section.path(name),
                    message: why.clone(),
                });
            }
        }
    }

    /// Builds the Redis store at `urls`, and refuses or warns of options that don't fit it.
    /// `address` is the option that has the URLs: `store` or `redis`.
    fn build_redis(&mut self, address: &'static str, urls: &[String]) -> Result<Store, InputError> {
        let is_in_arguments = self.given.source(address) == Some(OptionSource::Flag);
        let redis = RedisStore::new(
            urls,
            &self.options,
            self.named_by(address),
            is_in_arguments,
            self.client,
        )?;

        if redis.has_exposed_password() {
            if address == "store" {
                return Err(exposed_password(REDIS_PASSWORD));
            }
            if matches!(self.client, Client::Service | Client::Reader) {
                self.warn(
                    "redis",
                    &format!(
                        "has a password, which every user can read in the list of processes: use {REDIS_PASSWORD} or --redis-password-file"
                    ),
                );
            }
        }

        if self.options.store_limit.is_some() {
            return Err(usage("--store-limit: not for Redis, which has maxmemory"));
        }
        if self.options.store_password_file.is_some() && self.options.redis_password_file.is_some()
        {
            self.warn(
                "store_password_file",
                "has no effect beside the password file of Redis",
            );
        }

        Ok(Store::Redis(Box::new(redis)))
    }

    /// Builds the SQLite or PostgreSQL store that `text` names, and refuses or warns of options
    /// that don't fit it. Paths are relative to `folder`.
    fn build_database(&mut self, text: &str, folder: &Path) -> Result<Store, InputError> {
        self.refuse_redis_options(
            "but your store is another: remove them. If you change the store, retries of earlier requests run again",
        )?;

        let named_by = self.named_by("store");
        let mut location =
            Location::parse(text, folder).map_err(|error| usage(format!("{named_by}: {error}")))?;

        match &mut location {
            Location::Postgres(server)
                if server.has_password()
                    && self.given.source("store") == Some(OptionSource::Flag) =>
            {
                return Err(exposed_password(PASSWORD));
            }
            Location::Postgres(server) => server
                .password_file
                .clone_from(&self.options.store_password_file),
            Location::File(_) if self.options.store_password_file.is_some() => {
                return Err(usage("--store-password-file: a file has no password"));
            }
            Location::File(_) => {}
        }

        if let Location::Postgres(server) = &location {
            for variable in server.ignored_variables() {
                let option = variable.trim_start_matches("PG").to_lowercase();
                self.warnings.push(ConfigWarning {
                    path: variable.to_owned(),
                    message: format!("is not read: add {option}=… to the options of the URL"),
                });
            }
        }

        if self.client == Client::Reader && self.given.source("store_limit").is_some() {
            self.warn(
                "store_limit",
                "has no effect here: give it to `run` or `serve-store`",
            );
        }

        let stated_limit = self
            .options
            .store_limit
            .as_deref()
            .and_then(|text| parse_size(text).ok());
        Ok(Store::Database(Database {
            size_limit: stated_limit.or(location.default_size_limit()),
            location,
            named_by,
        }))
    }

    /// Returns `Store::Unnamed`, or fails if an option is given that needs a store.
    fn unnamed(&self) -> Result<Store, InputError> {
        self.refuse_redis_options("so add --redis URL")?;
        if self.options.store_limit.is_some() || self.options.store_password_file.is_some() {
            return Err(usage("--store-limit, --store-password-file: add --store"));
        }
        Ok(Store::Unnamed)
    }

    fn refuse_redis_options(&self, advice: &str) -> Result<(), InputError> {
        let is_for_redis =
            |name: &&str| !["store", "store_password_file", "store_limit", "redis"].contains(name);
        if self.options.given().iter().any(is_for_redis) {
            return Err(usage(format!(
                "the options for Redis need its address, {advice}"
            )));
        }
        Ok(())
    }

    /// The flag, variable or setting that has given `store` or `redis`, for messages.
    fn named_by(&self, address: &str) -> &'static str {
        if self.section == Section::Envoy && self.given.source(address).is_none() {
            return "envoy.store";
        }

        self.given.named_by(address)
    }

    /// Adds a warning about an option, under its flag or its name in the file, whichever gave it.
    fn warn(&mut self, name: &str, message: &str) {
        let path = if self.given.source(name).is_some() {
            flag_name(name)
        } else {
            self.section.path(name)
        };
        self.warnings.push(ConfigWarning {
            path,
            message: message.to_owned(),
        });
    }
}

fn ambiguous_store() -> InputError {
    usage(format!(
        "{REDIS_URL} names a store, and so does `run.store` or {STORE_URL}: unset one, or choose with --store"
    ))
}

fn exposed_password(variable: &str) -> InputError {
    usage(format!(
        "--store has a password, which every user can read in the list of processes: put it into {variable}, or into a file for \
         --store-password-file"
    ))
}
