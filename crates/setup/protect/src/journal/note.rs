//! Reads a store's history without changing it, for a command that decides whether to go on.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use envoy_yaml::Loaded;
use idempotency::config::Config;
use idempotency_check::Finding;
use idempotency_records::session;
use idempotency_records::store::Store;
use idempotency_sql_store::{Inspection, Location, Postgres};
use serde_json::Value;

use super::config_history::{ConfigHistory, Service};
use super::in_postgres::Row;
use super::in_redis::Hash;
use super::service::shares_records;
use super::{TIMEOUT, acceptances, adopt_other_prefixes, connect, read_history};
use crate::error::Error;
use crate::noted::settings::load;
use crate::noted::settings::{comparable, with_constants};
use crate::noted::{Noted, Relation, key_prefix};
use crate::store::{RedisPrimaries, Uninspected, findings, open_all, with_topology};

/// The limit for all steps together, since a name's lookup has none of its own.
const DEADLINE: Duration = TIMEOUT.saturating_mul(2);

/// What a store says about itself.
pub type Risks = Result<Vec<Finding>, Uninspected>;

/// The configurations that `run` has noted in a store, and whose records may still exist.
pub struct Note(Content);

enum Content {
    Shared(ConfigHistory),
    /// One process serves a file, so whatever a later configuration has changed was accepted.
    File {
        with_records: Vec<String>,
        last: Option<String>,
    },
}

impl Note {
    /// Reads the note for this `key_prefix`. It is empty for a store without one. With a `starting`
    /// service, it also searches for that one's entries under other prefixes.
    pub fn read(
        store: &Store,
        key_prefix: &str,
        starting: Option<&Service>,
    ) -> Result<Self, Error> {
        if let Store::Database {
            location: file @ Location::File(_),
            ..
        } = store
        {
            let noted = file.configurations()?;
            return Ok(Self(Content::File {
                with_records: noted.with_records,
                last: noted.last,
            }));
        }

        let late = format!("{} doesn't answer", store.name());
        let (store, key_prefix, starting) =
            (store.clone(), key_prefix.to_owned(), starting.cloned());
        let (sender, receiver) = mpsc::channel();
        let limit = if starting.is_some() {
            DEADLINE + TIMEOUT
        } else {
            DEADLINE
        };
        std::thread::spawn(move || sender.send(fetch(store, &key_prefix, starting.as_ref())));

        let history = receiver.recv_timeout(limit);
        Ok(Self(Content::Shared(
            history.map_err(|_| Error::store(late))??,
        )))
    }

    /// Takes the place of a note that can't be read, with the settings that were enforced last.
    pub fn of_copy(json: String) -> Self {
        Self(Content::File {
            with_records: vec![json],
            last: None,
        })
    }

    /// Reads what the user's own Envoy must be compared with, if the file `settings` gives it `next`.
    pub fn of_own_envoy(
        store: &Store,
        settings: &Path,
        next: &Loaded,
    ) -> Result<Vec<Noted>, Error> {
        let Some(prefix) = key_prefix(&next.config) else {
            return Ok(Vec::new());
        };

        let service = Service::of_own_envoy(settings, &next.config);
        Ok(Self::read(store, prefix, None)?.noted(&service, next))
    }

    /// Like [`Self::read`], but the same connection also sets `risks` to the ways in which the store
    /// can lose records. It does so even if the note can't be read.
    pub fn read_with_risks(
        store: &Store,
        config: &Config,
        is_behind_service: bool,
        risks: &mut Risks,
    ) -> Result<Self, Error> {
        let key_prefix = key_prefix(config).unwrap_or_default();

        let history = match store {
            Store::Redis(redis) => inspect_redis(redis, key_prefix, is_behind_service, risks)?,
            Store::Database { location, .. } => match location {
                Location::Postgres(server) => inspect_postgres(server, key_prefix, risks)?,
                // A file serves one process, and has no standby.
                Location::File(_) => ConfigHistory::default(),
            },
        };
        Ok(Self(Content::Shared(history)))
    }

    /// Whether settings from another file than `settings`, or from another machine, use a namespace
    /// of `config`.
    pub fn has_other_user(&self, settings: &Path, config: &Config) -> bool {
        let service = Service::of_own_envoy(settings, config);
        let Content::Shared(history) = &self.0 else {
            return false;
        };
        let entries = history.entries.iter();
        let sharing: Vec<_> = entries
            .filter(|entry| load(&entry.settings).is_some_and(|old| shares_records(&old, config)))
            .collect();

        // If this file has run there too, the others are its further hosts.
        !sharing.is_empty() && !sharing.iter().any(|entry| entry.has_file_of(&service))
    }

    /// Whether other upstreams use a namespace of `config`, and neither the upstream nor the file of this
    /// service ever has.
    pub fn has_only_other_upstreams(&self, service: &Service, config: &Config) -> bool {
        let Content::Shared(history) = &self.0 else {
            return false;
        };

        !history.knows(service) && service.shares_records_with_others(history, config)
    }

    /// Returns what the `next` settings of this service must be compared with.
    pub fn noted(&self, service: &Service, next: &Loaded) -> Vec<Noted> {
        match &self.0 {
            Content::Shared(history) => acceptances::noted(history, service, &next.config),
            Content::File { with_records, last } => {
                let mut later = Vec::from_iter(last.as_deref().and_then(comparable));
                let to_noted = |json: &String| {
                    let noted = Noted {
                        successors: later.clone(),
                        separation: Some("--store"),
                        ..Noted::read(json, Relation::SameFile)?
                    };
                    later.push(noted.config.clone());
                    Some(noted)
                };

                with_records.iter().rev().filter_map(to_noted).collect()
            }
        }
    }

    /// Returns the settings that this service has enforced last. A shared store has only the digest
    /// of a scope's constant, so the `next` settings must still have each.
    pub fn last_enforced(&self, service: &Service, next: &Loaded) -> Option<Value> {
        match &self.0 {
            Content::Shared(history) => {
                let settings = acceptances::last_enforced(history, service, &next.config)?;
                with_constants(settings, &next.json)
            }
            Content::File { with_records, last } => {
                let enforces = |config: Config| config.enforced_rules().next().is_some();
                let mut noted = with_records.iter().chain(last);
                let json = noted.rfind(|json| comparable(json).is_some_and(enforces))?;
                serde_json::from_str(json).ok()
            }
        }
    }
}

fn fetch(
    store: Store,
    key_prefix: &str,
    starting: Option<&Service>,
) -> Result<ConfigHistory, Error> {
    let store = match store {
        Store::Redis(redis) => Store::Redis(Box::new(with_topology(*redis)?)),
        Store::Database { .. } => store,
    };

    match (connect(&store, key_prefix), &store) {
        (Ok(mut history_store), _) => {
            let (mut history, now) = read_history(&mut *history_store)?;
            if let Some(service) = starting {
                adopt_other_prefixes(&mut history, &mut *history_store, service, now);
            }
            Ok(history)
        }
        (Err(_), Store::Database { location, .. }) if location.has_table(TIMEOUT) == Ok(false) => {
            Ok(ConfigHistory::default())
        }
        (Err(error), _) => Err(error),
    }
}

fn inspect_redis(
    redis: &session::Store,
    key_prefix: &str,
    is_behind_service: bool,
    risks: &mut Risks,
) -> Result<ConfigHistory, Error> {
    let mut hash = Hash::new(open_all(redis.clone())?, redis.clone(), key_prefix);
    let history = read_history(&mut hash);

    let primaries = RedisPrimaries::inspect(hash.into_session());
    *risks = primaries.map(|primaries| primaries.all_findings(is_behind_service));
    Ok(history?.0)
}

fn inspect_postgres(
    server: &Postgres,
    key_prefix: &str,
    risks: &mut Risks,
) -> Result<ConfigHistory, Error> {
    let inspection = Inspection::open(server, TIMEOUT)?;
    *risks = findings::of_postgres(&inspection).map_err(Uninspected::from);

    match inspection.into_backend()? {
        Some(backend) => Ok(read_history(&mut Row::new(backend, key_prefix))?.0),
        None => Ok(ConfigHistory::default()),
    }
}
