//! Gives a code to each way in which a store can lose records, so that a user can accept it.

use std::time::Duration;

use idempotency::store::redis::eviction::{Eviction, WITHOUT_AOF, WITHOUT_AOF_REMEDY};
use idempotency_check::{Code, Finding};
use idempotency_sql_store::{
    ASYNCHRONOUS_STANDBYS, ASYNCHRONOUS_STANDBYS_REMEDY, Location, Standbys,
};

use crate::error::Error;

const REPLICA: &str = "Redis has a replica, but Envoy can't wait until a record has been replicated. After a failover, \
    the latest records may be missing, so retries of those payments can run again";
const REPLICA_REMEDY: &str = "put the store service in front of Redis, as envoy.store_service does, and start it \
    with --min-replicas (docs/deploy/redis.md#replicas). Alternatively, use PostgreSQL with a synchronous standby, or never promote the replica";
const REPLICA_BEHIND_SERVICE: &str = "Redis has a replica. Unless the store service waits until each record has been \
    replicated, retries of the latest payments can run again after a failover";
const REPLICA_BEHIND_SERVICE_REMEDY: &str = "make sure that you start `run` or `serve-store` with --min-replicas \
    (docs/deploy/redis.md#replicas). This command can't check that";
const HIDDEN_STANDBYS: &str = "PostgreSQL hides its standbys from this user, and its commits wait for none. If it has \
    a standby, a failover can lose records, and their keys run again";
const HIDDEN_STANDBYS_REMEDY: &str =
    "if it has a standby, set synchronous_standby_names (docs/deploy/sql.md#standbys)";

/// A Redis that doesn't tell its policy may evict.
pub(crate) fn eviction(eviction: &Eviction) -> Option<Finding> {
    let remedy = eviction.remedy()?;

    Some(Finding::needing_acceptance(
        Code::StoreEviction,
        format!("Redis: {}", eviction.effect()),
        remedy.into(),
    ))
}

pub(crate) fn without_aof() -> Finding {
    Finding::needing_acceptance(
        Code::StorePersistence,
        format!("Redis: {WITHOUT_AOF}"),
        WITHOUT_AOF_REMEDY.into(),
    )
}

/// For a Redis with a replica, to which Envoy connects itself.
pub fn replica() -> Finding {
    Finding::needing_acceptance(Code::StoreReplica, REPLICA.into(), REPLICA_REMEDY.into())
}

/// For a Redis with a replica behind the store service, whose arguments are unknown.
pub(crate) fn replica_behind_service() -> Finding {
    Finding::needing_acceptance(
        Code::StoreReplica,
        REPLICA_BEHIND_SERVICE.into(),
        REPLICA_BEHIND_SERVICE_REMEDY.into(),
    )
}

/// Asks a database about its standbys.
pub fn of_database(location: &Location, timeout: Duration) -> Result<Vec<Finding>, Error> {
    Ok(of_standbys(location.standbys(timeout)?))
}

pub(crate) fn of_standbys(standbys: Standbys) -> Vec<Finding> {
    let code = Code::StoreReplica;

    match standbys {
        Standbys::Safe => Vec::new(),
        Standbys::Asynchronous => vec![Finding::needing_acceptance(
            code,
            format!("PostgreSQL: {ASYNCHRONOUS_STANDBYS}"),
            ASYNCHRONOUS_STANDBYS_REMEDY.into(),
        )],
        Standbys::Hidden => vec![Finding::needing_acceptance(
            code,
            HIDDEN_STANDBYS.into(),
            HIDDEN_STANDBYS_REMEDY.into(),
        )],
    }
}
