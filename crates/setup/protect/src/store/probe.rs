//! Asks the store whether the filter can work with it, before Envoy finds out with payments.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use envoy_yaml::{InputError, Plugin};
use idempotency::config::Config;
use idempotency_check::Finding;
use idempotency_records::scan::Selection;
use idempotency_records::store::Records;
use idempotency_settings::{Client, Database, EnvoySection, RedisStore, Store, StoreArgs};
use idempotency_transport::read_password;

use super::capacity::{self, Server};
use super::redis::{Redis, RedisPrimaries};
use super::{acl, risks_of_database};
use crate::error::Error;
use crate::own::link::DEFAULT_CA;

/// As long as the commands on records wait without `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(5);
const REMEDY: &str = "check envoy.store and its credentials, or start the store. If this machine can't use the store, \
    for example in CI or during an outage, pass --offline";

/// The store, and what is known about it.
pub struct Probe<'a> {
    section: &'a EnvoySection,
    store: Store,
    pub server: Server,
    /// Its ways to lose records that the user must accept.
    pub findings: Vec<Finding>,
    /// Its other ways to lose records, and the variables that have no effect on it.
    pub warnings: Vec<String>,
}

impl<'a> Probe<'a> {
    /// Knows only what the settings say.
    pub fn new(section: &'a EnvoySection, settings: &Plugin) -> Result<Self, InputError> {
        let no_flags = StoreArgs::default();
        let (store, warnings) =
            section
                .store
                .choose(&section.folder, &no_flags, Client::Service)?;

        let written = settings.as_written().at(&["store", "redis"]);
        let has_own_quota = written.is_some_and(|redis| {
            redis.get("max_records").is_some() || redis.get("max_bytes").is_some()
        });
        let server = match store {
            Store::Database(_) => Server::Database {
                limit_option: (!has_own_quota).then_some("envoy.store_limit"),
            },
            Store::Redis(_) | Store::Unnamed => Server::Redis { max_memory: None },
        };

        Ok(Self {
            section,
            store: store.without_flags(),
            server,
            findings: Vec::new(),
            warnings: warnings.iter().map(ToString::to_string).collect(),
        })
    }

    /// Fails unless the store answers, and accepts the login.
    pub fn ask(&mut self, config: &Config) -> Result<(), Error> {
        if let Some(file) = &self.section.store.password_file {
            read_password(&self.section.path(file)).map_err(|error| {
                Error::usage(format!(
                    "envoy.store_password_file: {error}\n  -> write the password into that file. If the file exists \
                     only on other machines, pass --offline"
                ))
            })?;
        }

        match &self.store {
            Store::Unnamed => {}
            Store::Redis(redis) if self.section.store.is_reached_directly() => {
                let redis = ask_as_envoy((**redis).clone(), self.section, config)?;
                self.note_redis(&redis.primaries);
            }
            Store::Redis(redis) => {
                let store = redis.session(TIMEOUT).map_err(with_remedy)?;
                let primaries = RedisPrimaries::ask(store).map_err(with_remedy)?;
                self.note_redis(&primaries);
            }
            Store::Database(database) => {
                has_table(database)?;
                let found = risks_of_database(&database.location, TIMEOUT);
                self.findings = found.map_err(with_remedy)?;
            }
        }
        Ok(())
    }

    /// The codes of its findings.
    pub fn codes(&self) -> Vec<String> {
        let codes = self.findings.iter().map(|finding| finding.code.name());
        BTreeSet::from_iter(codes)
            .into_iter()
            .map(str::to_owned)
            .collect()
    }

    /// Warns if the quotas can take more room than the store has.
    pub fn size_warning(&self, config: &Config) -> Option<String> {
        let has_own_quota = matches!(self.server, Server::Database { limit_option: None });

        match &self.store {
            Store::Database(database) if has_own_quota => {
                capacity::size_limit_warning(config, database.size_limit?)
            }
            Store::Redis(_) => capacity::memory_warning(config, self.server),
            Store::Database(_) | Store::Unnamed => None,
        }
    }

    fn note_redis(&mut self, primaries: &RedisPrimaries) {
        self.server = Server::Redis {
            max_memory: primaries.max_bytes,
        };

        let risks = primaries.risks.iter().map(|risk| format!("Redis: {risk}"));
        self.warnings.extend(risks);

        let is_behind_service = !self.section.store.is_reached_directly();
        self.findings = primaries.all_findings(is_behind_service);
    }

    /// Whether a database has the table of records, or a Redis has a record.
    pub fn was_served(&self, config: &Config) -> Result<bool, Error> {
        if let Store::Database(database) = &self.store {
            return has_table(database);
        }
        let Some((records, redis)) = self.open()?.zip(config.redis()) else {
            return Ok(false);
        };

        for mut scan in records.scans(Selection::all(&redis.key_prefix))? {
            while !scan.is_done() {
                if !scan.step(&mut |_| true)?.found.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn open(&self) -> Result<Option<Box<dyn Records>>, Error> {
        let store = self.store.records(TIMEOUT).map_err(with_remedy)?;
        let records = store.map(|store| store.open());

        records.transpose().map_err(with_remedy)
    }
}

fn has_table(database: &Database) -> Result<bool, Error> {
    let answer = database.location.has_table(TIMEOUT);

    answer.map_err(with_remedy)
}

/// The file with the CAs that Envoy will trust, if this machine has it too. The command's own
/// client would also take those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
fn envoys_ca_file(section: &EnvoySection) -> Option<PathBuf> {
    let path = section.path(section.ca_file_for_envoy().unwrap_or(DEFAULT_CA));
    path.is_file().then_some(path)
}

/// Logs in with no more than Envoy has.
fn ask_as_envoy(
    mut store: RedisStore,
    section: &EnvoySection,
    config: &Config,
) -> Result<Redis, Error> {
    if section.password_file_for_envoy().is_none() {
        // An empty one takes the place of the variable, which Envoy doesn't read.
        store.given_password = Some(String::new());
    }

    if store.ca_file.is_none() && section.store.is_tls() {
        store.ca_file = envoys_ca_file(section);
    }

    let login = store.login().map_err(with_remedy)?;
    let redis = Redis::connect(login).map_err(with_remedy)?;
    acl::check(Some(&redis), config).map_err(with_remedy)?;
    if redis.is_cluster && !section.store.is_redis_cluster() {
        return Err(Error::usage(
            "envoy.store is a node of a Redis Cluster, so add `cluster: true` to the section `envoy`",
        ));
    }
    Ok(redis)
}

fn with_remedy(error: impl Into<Error>) -> Error {
    let mut error = error.into();
    error.message += &format!("\n  -> {REMEDY}");
    error
}
