//! Keeps a history, in the store, of the configurations that wrote its records. A store key alone
//! doesn't tell which configuration made it.
//!
//! An SQLite file serves one process, and keeps such a list itself. Redis and PostgreSQL are
//! shared, so they get one history with an entry for each configuration of each service. Every
//! instance changes it by compare-and-swap.
//!
//! An entry has no secrets, and stays until its last record has expired. In Redis, the history is
//! `run-configurations` under the `key_prefix`. An entry is this service's if it has the same
//! upstream, or the same file on the same machine. So sidecars of different services that differ
//! only in `namespace` warn of each other until they have run side by side for an hour. An earlier
//! `key_prefix` is found if the user may read it, and it is the default or a `SCAN` of 2 s reaches
//! it.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

mod config_history;
mod in_postgres;
mod in_redis;
mod service;

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use idempotency::config::Config;
use idempotency_lint::change::longest_life;
use idempotency_records::time::millis;
use idempotency_sql_store::Location;
use serde_json::Value;

use self::config_history::{ConfigHistory, Instance, LEASE};
pub use self::service::Earlier;
use self::service::{Service, digest};
use crate::Setup;
use crate::error::Error;
use crate::plugin::Plugin;

/// How long to wait for the store. The supervisor does nothing else meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often a write is tried while other instances get in between.
const ATTEMPTS: usize = 32;
/// Two renewals in a row may fail before the lease ends.
const RENEWAL_PAUSE: Duration = Duration::from_secs(LEASE.as_secs() / 3);
const RETRY_PAUSE: Duration = Duration::from_secs(30);

pub struct Journal<'a> {
    setup: &'a Setup<'a>,
    instance: Instance,
    /// `None` until the first configuration is followed, and for SQLite.
    next_renewal: Option<Instant>,
}

/// The result of updating the history. A store may allow the read, and refuse the write.
#[derive(Default)]
pub struct Followed {
    pub earlier: Vec<Earlier>,
    pub failure: Option<Error>,
}

/// A connection to the store that keeps the history.
trait HistoryStore {
    /// Returns the history's content, which is empty if there is none, and the store's time in
    /// milliseconds.
    fn read(&mut self) -> Result<(Vec<u8>, u64), Error>;

    /// Writes a history that is kept for `life`, unless it has changed since the latest read.
    /// Returns whether it did.
    fn replace(&mut self, content: &[u8], life: Duration) -> Result<bool, Error>;

    /// Returns the contents of the histories under other values of `key_prefix`, as far as it finds
    /// them.
    fn read_others(&mut self) -> Vec<Vec<u8>>;

    /// Whether the store is known to have no record.
    fn is_empty(&mut self) -> bool;
}

impl<'a> Journal<'a> {
    pub fn new(setup: &'a Setup<'a>) -> Self {
        Self {
            setup,
            instance: Instance {
                id: RandomState::new().hash_one(std::process::id()),
                service: Service::new(setup.options),
            },
            next_renewal: None,
        }
    }

    /// Notes that this configuration writes the records from now on, and returns the service's
    /// other configurations whose records may still exist.
    pub fn follow(&mut self, plugin: &Plugin) -> Followed {
        if let Some(database) = &self.setup.database
            && matches!(database.location, Location::File(_))
        {
            return follow_in_file(&database.location, plugin);
        }

        let settings = without_secrets(&plugin.json);
        let instance = &self.instance;
        // The search takes the store's time, so one that refuses the history isn't searched again.
        let is_start = self.next_renewal.is_none();
        let mut earlier = Vec::new();
        let written = self.update_history(&plugin.config, |history, history_store, now| {
            if is_start && !history.knows(&instance.service) {
                for content in history_store.read_others() {
                    history.adopt(&content, &instance.service, now);
                }
            }
            // Records from before the first entry are taken for those of its configuration.
            let has_records = !history.knows(&instance.service) && !history_store.is_empty();

            history.enter(instance, &settings, life(plugin), has_records, now);
            earlier = instance.service.earlier(history, &settings);
        });

        let pause = match written {
            Ok(()) => RENEWAL_PAUSE,
            Err(_) => RETRY_PAUSE,
        };
        self.next_renewal = Some(Instant::now() + pause);
        Followed {
            earlier,
            failure: written.err(),
        }
    }

    /// Whether it is time to follow the running configuration again, so that its entry stays.
    pub fn needs_renewal(&self) -> bool {
        self.next_renewal.is_some_and(|time| time <= Instant::now())
    }

    /// Notes that this instance has ended. A failure does no harm, because its lease runs out.
    pub fn leave(&self, plugin: &Plugin, has_written: bool) {
        if self.next_renewal.is_none() {
            return;
        }

        let _ = self.update_history(&plugin.config, |history, _, now| {
            history.leave(&self.instance, has_written, now);
        });
    }

    /// Reads the history, lets `change` edit it, and writes it back. Does nothing for the embedded
    /// store.
    fn update_history(
        &self,
        config: &Config,
        mut change: impl FnMut(&mut ConfigHistory, &mut dyn HistoryStore, u64),
    ) -> Result<(), Error> {
        let Some(mut history_store) = self.connect(config)? else {
            return Ok(());
        };

        for _ in 0..ATTEMPTS {
            let (content, now) = history_store.read()?;
            let mut history = ConfigHistory::parse(&content, now).ok_or_else(|| {
                Error::store("this version can't read the note that the store has")
            })?;

            change(&mut history, &mut *history_store, now);
            if history_store.replace(&history.to_bytes(), history.life(now))? {
                return Ok(());
            }
        }
        Err(Error::store("other instances keep changing the note"))
    }

    fn connect(&self, config: &Config) -> Result<Option<Box<dyn HistoryStore>>, Error> {
        let Some(store) = config.redis() else {
            return Ok(None);
        };

        if let Some(redis) = &self.setup.redis {
            let history_store = in_redis::Hash::open(redis, &store.key_prefix)?;
            return Ok(Some(Box::new(history_store)));
        }
        if let Some(database) = &self.setup.database {
            let history_store = in_postgres::Row::open(&database.location, &store.key_prefix)?;
            return Ok(Some(Box::new(history_store)));
        }
        Ok(None)
    }
}

fn follow_in_file(location: &Location, plugin: &Plugin) -> Followed {
    match location.follow_configuration(&plugin.json) {
        Ok(earlier) => Followed {
            earlier: earlier
                .iter()
                .map(|json| Earlier::own(&without_secrets(json)))
                .collect(),
            failure: None,
        },
        Err(error) => Followed {
            earlier: Vec::new(),
            failure: Some(error.into()),
        },
    }
}

/// The running configuration in the form in which it can be compared with an [`Earlier`] one.
pub fn comparable(plugin: &Plugin) -> Option<Config> {
    service::load(&without_secrets(&plugin.json))
}

/// For how many milliseconds a record may outlast the configuration that has claimed it.
fn life(plugin: &Plugin) -> u64 {
    let rules = plugin.config.enforced_rules();
    let lease = rules.map(|rule| rule.lock_ttl).max().unwrap_or_default();
    let until_written = plugin.hang_timeout().saturating_add(lease);
    millis(longest_life(&plugin.config).saturating_add(until_written))
}

/// The filter's settings, with a digest in place of each constant of a scope. They lack the options
/// under `run`, and have only the names of the variables with the keys of `protect`.
fn without_secrets(json: &str) -> Value {
    let mut settings: Value = serde_json::from_str(json).unwrap_or_default();
    hide_constants(&mut settings);
    settings
}

fn hide_constants(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_constants),
        Value::Object(members) => {
            if let Some(Value::String(constant)) = members.get_mut("constant") {
                *constant = digest(constant.as_bytes());
            }
            members.values_mut().for_each(hide_constants);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
