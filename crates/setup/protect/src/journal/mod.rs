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

mod acceptances;
mod config_history;
mod configuration;
mod in_postgres;
mod in_redis;
mod note;
mod service;

use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use idempotency_check::Code;
use idempotency_records::store::Store;
use idempotency_sql_store::Location;

use self::config_history::{ConfigHistory, Instance, LEASE};
pub use self::configuration::Configuration;
pub use self::note::{Note, Risks};
pub use self::service::{EarlierSettings, Service};
use crate::error::Error;
pub use crate::noted::settings::comparable;
use crate::noted::settings::{load, without_secrets};

/// How long to wait for each answer of the store.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// How often a write is tried while other instances get in between.
const ATTEMPTS: usize = 32;
/// Two renewals in a row may fail before the lease ends.
const RENEWAL_PAUSE: Duration = Duration::from_secs(LEASE.as_secs() / 3);
const RETRY_PAUSE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Journal {
    store: Store,
    instance: Instance,
    has_followed: bool,
}

/// The result of updating the history. A store may allow the read, and refuse the write.
#[derive(Default)]
pub struct Followed {
    pub earlier: Vec<EarlierSettings>,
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

impl Journal {
    pub fn new(store: Store, service: Service) -> Self {
        let id = RandomState::new().hash_one(std::process::id());

        Self {
            store,
            instance: Instance { id, service },
            has_followed: false,
        }
    }

    pub fn set_service(&mut self, service: Service) {
        self.instance.service = service;
    }

    /// Notes that this configuration writes the records from now on, and that the user has accepted
    /// its changes with these `codes`. Returns the service's other configurations whose records may
    /// still exist.
    pub fn follow(&mut self, configuration: &Configuration, codes: &[Code]) -> Followed {
        // The search takes the store's time, so one that refuses the history isn't searched again.
        let is_start = !std::mem::replace(&mut self.has_followed, true);
        if let Some(file) = self.file() {
            return follow_in_file(file, &configuration.json);
        }

        let Configuration { settings, life, .. } = configuration;
        let instance = &self.instance;
        let service = &instance.service;
        let mut earlier = Vec::new();
        let written = self.update_history(configuration, |history, history_store, now| {
            if is_start {
                adopt_other_prefixes(history, history_store, service, now);
            }
            // Records from before the first entry are taken for those of its configuration.
            let has_records = !history.knows(service) && !history_store.is_empty();

            history.enter(instance, settings, *life, has_records, now);
            acceptances::note_accepted(history, service, settings, codes, now);
            earlier = service.earlier(history, settings);
        });

        Followed {
            earlier,
            failure: written.err(),
        }
    }

    /// Notes that this instance has ended. A failure does no harm, because its lease runs out.
    pub fn leave(&self, configuration: &Configuration, has_written: bool) {
        if !self.has_followed || self.file().is_some() {
            return;
        }

        let _ = self.update_history(configuration, |history, _, now| {
            // Without its entry, the next start would have to confirm the other upstreams again.
            let is_confirmed = load(&configuration.settings).is_some_and(|config| {
                self.instance
                    .service
                    .shares_records_with_others(history, &config)
            });
            history.leave(&self.instance, has_written || is_confirmed, now);
        });
    }

    /// The time until the running configuration must be followed again, so that its entry stays.
    pub const fn pause(&self, has_failed: bool) -> Duration {
        match self.file() {
            _ if has_failed => RETRY_PAUSE,
            Some(_) => Duration::MAX,
            None => RENEWAL_PAUSE,
        }
    }

    const fn file(&self) -> Option<&Location> {
        match &self.store {
            Store::Database {
                location: file @ Location::File(_),
                ..
            } => Some(file),
            Store::Database { .. } | Store::Redis(_) => None,
        }
    }

    /// Reads the history, lets `change` edit it, and writes it back. Does nothing for the embedded
    /// store.
    fn update_history(
        &self,
        configuration: &Configuration,
        mut change: impl FnMut(&mut ConfigHistory, &mut dyn HistoryStore, u64),
    ) -> Result<(), Error> {
        let Some(key_prefix) = &configuration.key_prefix else {
            return Ok(());
        };
        let mut history_store = connect(&self.store, key_prefix)?;

        for _ in 0..ATTEMPTS {
            let (mut history, now) = read_history(&mut *history_store)?;

            change(&mut history, &mut *history_store, now);
            if history_store.replace(&history.to_bytes(), history.life(now))? {
                return Ok(());
            }
        }
        Err(Error::store("other instances keep changing the note"))
    }
}

/// The warning that the store has refused the history.
pub fn describe_note_failure(failure: &dyn Display) -> String {
    format!(
        "the configuration can't be noted in the store, so a later change that lets retries run again may go \
         unnoticed: {failure}"
    )
}

fn connect(store: &Store, key_prefix: &str) -> Result<Box<dyn HistoryStore>, Error> {
    Ok(match store {
        Store::Redis(redis) => Box::new(in_redis::Hash::open(redis, key_prefix)?),
        Store::Database { location, .. } => Box::new(in_postgres::Row::open(location, key_prefix)?),
    })
}

/// Gives a history that doesn't know the service its entries under other values of `key_prefix`.
fn adopt_other_prefixes(
    history: &mut ConfigHistory,
    history_store: &mut dyn HistoryStore,
    service: &Service,
    now: u64,
) {
    if !history.knows(service) {
        for content in history_store.read_others() {
            history.adopt(&content, service, now);
        }
    }
}

/// Returns the history and the store's time.
fn read_history(history_store: &mut dyn HistoryStore) -> Result<(ConfigHistory, u64), Error> {
    let (content, now) = history_store.read()?;
    let history = ConfigHistory::parse(&content, now)
        .ok_or_else(|| Error::store("this version can't read the note that the store has"))?;

    Ok((history, now))
}

fn follow_in_file(location: &Location, json: &str) -> Followed {
    match location.follow_configuration(json) {
        Ok(earlier) => Followed {
            earlier: earlier
                .iter()
                .map(|json| EarlierSettings::own(&without_secrets(json)))
                .collect(),
            failure: None,
        },
        Err(error) => Followed {
            earlier: Vec::new(),
            failure: Some(error.into()),
        },
    }
}
