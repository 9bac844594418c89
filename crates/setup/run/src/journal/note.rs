//! Reads a store's history without changing it, for a command that decides whether to go on.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use envoy_yaml::Span;
use idempotency::config::Config;
use idempotency_check::change::ChangeKind;
use idempotency_check::change::against::finding_code;
use idempotency_check::{Finding, Severity};
use idempotency_records::session::{self, Session};
use idempotency_records::store::Store;
use idempotency_redis_client::Role;
use idempotency_sql_store::{Inspection, Location, Postgres};

use super::config_history::{ConfigHistory, Service};
use super::configuration::comparable;
use super::in_postgres::Row;
use super::in_redis::Hash;
use super::losses::{Loss, new_losses, unaccepted};
use super::service::{key_prefix, load};
use super::{TIMEOUT, connect, read_history};
use crate::change::repeats_for_twin;
use crate::error::Error;
use crate::redis::{RedisPrimaries, is_in_cluster, with_topology};
use crate::store_findings;

/// The limit for all steps together, since a name's lookup has none of its own.
const DEADLINE: Duration = TIMEOUT.saturating_mul(2);

/// The configurations that `run` has noted in Redis or PostgreSQL, and whose records may still exist.
pub struct Note(ConfigHistory);

impl Note {
    /// How long a client of the store should wait for each answer.
    pub const TIMEOUT: Duration = TIMEOUT;

    /// Reads the note for the `key_prefix` of `config`. It is empty for a store without one.
    pub fn read(store: &Store, config: &Config) -> Result<Self, Error> {
        let store = store.clone();
        let key_prefix = key_prefix(config).unwrap_or_default().to_owned();
        let late = format!("{} doesn't answer", store.name());

        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || sender.send(fetch(store, &key_prefix)));
        let history = receiver.recv_timeout(DEADLINE);
        history.map_err(|_| Error::store(late))?.map(Self)
    }

    /// Like [`Self::read`], but the same connection also adds to `risks` the ways in which the store
    /// can lose records. It does so even if the note can't be read.
    pub fn read_with_risks(
        store: &Store,
        config: &Config,
        is_behind_service: bool,
        risks: &mut Vec<Finding>,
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
        Ok(Self(history))
    }

    /// Whether settings from another file than `settings`, or from another machine, use a namespace
    /// of `config`.
    pub fn has_other_user(&self, settings: &Path, config: &Config) -> bool {
        let service = Service::of_own_envoy(settings, config);
        let entries = self.0.entries.iter();
        let sharing: Vec<_> = entries
            .filter(|entry| load(&entry.settings).is_some_and(|old| shares_records(&old, config)))
            .collect();

        // If this file has run there too, the others are its further hosts.
        !sharing.is_empty() && !sharing.iter().any(|entry| entry.has_file_of(&service))
    }

    /// Finds the changes by which the configuration `json`, from the file `settings`, would hide
    /// noted records. Those that the `deployed` configuration has too are left out.
    pub fn findings(&self, settings: &Path, json: &str, deployed: Option<&str>) -> Vec<Finding> {
        let Some(new) = comparable(json) else {
            return Vec::new();
        };
        let service = Service::of_own_envoy(settings, &new);
        let deployed = deployed.and_then(comparable);

        to_findings(
            &unaccepted(&self.0, &service, &new, deployed.as_ref()),
            &service,
        )
    }
}

/// Finds the changes of a scope that would hide records in this store, and that nobody has accepted.
pub fn changed_scopes(store: &Store, service: &Service, json: &str) -> Result<Vec<Finding>, Error> {
    let Some(new) = comparable(json) else {
        return Ok(Vec::new());
    };

    let mut losses = if let Store::Database {
        location: location @ Location::File(_),
        ..
    } = store
    {
        losses_in_file(location, &new)?
    } else {
        unaccepted(&Note::read(store, &new)?.0, service, &new, None)
    };
    losses.retain(|loss| loss.change.kind == ChangeKind::Scope);
    Ok(to_findings(&losses, service))
}

/// One process serves a file, so whatever its last configuration has changed was accepted.
fn losses_in_file(location: &Location, new: &Config) -> Result<Vec<Loss>, Error> {
    let noted = location.configurations()?;
    let last = noted.last.as_deref().and_then(comparable);
    let accepted = Vec::from_iter(&last);

    let with_records = noted.with_records.iter();
    Ok(with_records
        .filter_map(|json| comparable(json))
        .flat_map(|old| new_losses(&old, new, &accepted, true))
        .collect())
}

fn fetch(store: Store, key_prefix: &str) -> Result<ConfigHistory, Error> {
    let store = match store {
        Store::Redis(redis) => Store::Redis(Box::new(with_topology(*redis)?)),
        Store::Database { .. } => store,
    };

    match (connect(&store, key_prefix), &store) {
        (Ok(mut history_store), _) => Ok(read_history(&mut *history_store)?.0),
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
    risks: &mut Vec<Finding>,
) -> Result<ConfigHistory, Error> {
    let mut session = Session::open(redis.clone())?;
    // `run` finds out by itself that a server is a node of a cluster, and warns of its risks.
    let is_undeclared_cluster =
        redis.access.role != Role::ClusterNodes && is_in_cluster(session.seed());
    if is_undeclared_cluster {
        session.find_shards()?;
    }

    let mut hash = Hash::new(session, redis.clone(), key_prefix);
    let history = read_history(&mut hash);

    if !is_undeclared_cluster && let Ok(primaries) = RedisPrimaries::inspect(hash.into_session()) {
        risks.extend(primaries.all_findings(is_behind_service));
    }
    Ok(history?.0)
}

fn inspect_postgres(
    server: &Postgres,
    key_prefix: &str,
    risks: &mut Vec<Finding>,
) -> Result<ConfigHistory, Error> {
    let inspection = Inspection::open(server, TIMEOUT)?;
    if let Ok(standbys) = inspection.standbys() {
        risks.extend(store_findings::of_standbys(standbys));
    }

    match inspection.into_backend()? {
        Some(backend) => Ok(read_history(&mut Row::new(backend, key_prefix))?.0),
        None => Ok(ConfigHistory::default()),
    }
}

fn shares_records(old: &Config, new: &Config) -> bool {
    let is_used = |name: &str| old.active_rules().any(|rule| rule.namespace == name);

    key_prefix(old) == key_prefix(new) && new.active_rules().any(|rule| is_used(&rule.namespace))
}

/// Several entries may have the same scope, so each message is kept once.
fn to_findings(losses: &[Loss], service: &Service) -> Vec<Finding> {
    let mut findings: Vec<Finding> = Vec::new();
    // Only a file can set a namespace.
    let separation = if service.file.is_some() {
        "`namespace`"
    } else {
        "--store"
    };

    for Loss { change, .. } in losses {
        let message = format!(
            "the store may have live records of earlier settings. Compared with those, {}",
            change.message
        );
        let is_repeated = |main: &Loss| repeats_for_twin(change, &main.change);
        if losses.iter().any(is_repeated) || findings.iter().any(|known| known.message == message) {
            continue;
        }

        let advice = format!(
            "{}. If the earlier settings belong to another application, give this one its own {separation} before its \
             first request",
            change.advice
        );
        let code = finding_code(change.kind);
        let at = ("", Span::NONE);
        findings.push(Finding::new(Severity::Error, code, at, message, advice));
    }
    findings
}
