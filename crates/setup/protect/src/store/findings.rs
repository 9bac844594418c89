//! Gives a code to each way in which a store can lose records, so that a user can accept it.

use idempotency::store::redis::eviction::{Eviction, WITHOUT_AOF, WITHOUT_AOF_REMEDY};
use idempotency_check::{Code, Finding};
use idempotency_sql_store::{
    ASYNCHRONOUS_STANDBYS, ASYNCHRONOUS_STANDBYS_REMEDY, Inspection, Standbys,
};

use crate::error::Error;

const REPLICA: &str = "Redis has a replica, but Envoy can't wait until a record has been replicated. After a failover, \
    the latest records may be missing, so retries of those payments can run again";
const REPLICA_REMEDY: &str = "with your own Envoy, put the store service in front of Redis, as envoy.store_service does, and start it \
    with --min-replicas (docs/deploy/redis.md#replicas). Alternatively, use PostgreSQL with a synchronous standby, or never promote the replica";
const REPLICA_BEHIND_SERVICE: &str = "Redis has a replica. Unless the store service waits until each record has been \
    replicated, retries of the latest payments can run again after a failover";
const REPLICA_BEHIND_SERVICE_REMEDY: &str = "make sure that you start `run` or `serve-store` with --min-replicas \
    (docs/deploy/redis.md#replicas). This command can't check that";
const HIDDEN_STANDBYS: &str = "PostgreSQL hides its standbys from this user, and its commits wait for none. If it has \
    a standby, a failover can lose records, and their keys run again";
const HIDDEN_STANDBYS_REMEDY: &str =
    "if it has a standby, set synchronous_standby_names (docs/deploy/sql.md#standbys)";
const MANAGED_WITHOUT_AOF: &str = "A managed service without an append-only file, such as ElastiCache, keeps records only \
    in memory. Give it a replica in another zone, and put the store service with --min-replicas in front of it \
    (docs/deploy/redis.md#managed-services). Accepting then means that retries run again if both nodes fail";
const HIDDEN_MEMORY: &str = "Redis: its INFO doesn't show whether it evicts records. Managed services evict by default, and a \
    key whose record was evicted runs again";
const HIDDEN_MEMORY_REMEDY: &str = "set the eviction policy to noeviction in your provider's console. Accepting this finding \
    means that you have checked that, because no command can";
const LOSS: &str = "a crash can lose the latest records, and their keys run again";
const FLUSH_REMEDY: &str = "set `appendfsync always` and `no-appendfsync-on-rewrite no`, both with CONFIG SET and in Redis's file. \
    A managed service has that setting in its console, often as \"AOF every write\"";
const CONFIRM: &str = "Accepting this finding means that you have checked that";

/// Why an answered write of a Redis may not outlast a crash.
pub(crate) enum Doubt {
    /// It has this setting, with its value.
    Setting(String),
    HiddenFlush,
    HiddenPersistence,
    HiddenReplicas,
}

pub(crate) fn durability(doubt: &Doubt) -> Finding {
    let (problem, remedy) = match doubt {
        Doubt::Setting(setting) => (format!("it has {setting}, so {LOSS}"), FLUSH_REMEDY.to_owned()),
        Doubt::HiddenFlush => (
            format!("this user can't read its setting appendfsync. Unless that is `always`, {LOSS}"),
            format!("{FLUSH_REMEDY}. {CONFIRM}. Don't grant CONFIG GET for this, because it reveals passwords"),
        ),
        Doubt::HiddenPersistence => (
            format!("its INFO doesn't show an append-only file, or is forbidden. Without such a file, {LOSS}"),
            format!(
                "use a server that writes each change to its disk before it answers, as Redis and Valkey do with \
                 `appendonly yes` and `appendfsync always`. Snapshots are not enough. {CONFIRM}"
            ),
        ),
        Doubt::HiddenReplicas => (
            "its INFO doesn't show whether it has a replica. If it has one, a failover can lose the latest records, and \
             their keys run again"
                .to_owned(),
            format!("if it has a replica, {REPLICA_REMEDY}. {CONFIRM}"),
        ),
    };

    Finding::needing_acceptance(Code::StoreDurability, format!("Redis: {problem}"), remedy)
}

/// For a Redis whose `INFO` answers, but leaves out its memory's limit or policy.
pub(crate) fn hidden_memory() -> Finding {
    Finding::needing_acceptance(
        Code::StoreEviction,
        HIDDEN_MEMORY.into(),
        HIDDEN_MEMORY_REMEDY.into(),
    )
}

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
        format!("{WITHOUT_AOF_REMEDY}. {MANAGED_WITHOUT_AOF}"),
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

/// Asks PostgreSQL what a crash or a failover can lose.
pub(crate) fn of_postgres(inspection: &Inspection<'_>) -> Result<Vec<Finding>, Error> {
    let mut findings = of_standbys(inspection.standbys()?);

    for (problem, remedy) in inspection.losses_in_a_crash()? {
        let problem = format!("PostgreSQL: {problem}");
        findings.push(Finding::needing_acceptance(
            Code::StoreDurability,
            problem,
            remedy.into(),
        ));
    }
    Ok(findings)
}

fn of_standbys(standbys: Standbys) -> Vec<Finding> {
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
