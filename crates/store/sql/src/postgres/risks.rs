//! What the store needs of a server and can't enforce. Each warning calls the server "it".

use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::session::Session;
use super::standbys::{self, ASYNCHRONOUS_STANDBYS, ASYNCHRONOUS_STANDBYS_REMEDY};
use super::{column, first};
use crate::backend::signed;
use crate::error::Error;

/// A condition in SQL, what it means, and the remedy. These don't need the tables.
const LOSSES_IN_A_CRASH: [(&str, &str, &str); 2] = [
    (
        "current_setting('fsync') = 'off'",
        "it has fsync off, so a crash of its machine can lose records, and their keys run again",
        "set fsync = on",
    ),
    (
        "EXISTS (SELECT FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
            WHERE nspname = 'idempotency_v1' AND relname = 'records' AND relpersistence <> 'p')",
        "its table is unlogged, so a crash or a failover loses all records, and their keys run again",
        "ALTER TABLE idempotency_v1.records SET LOGGED",
    ),
];

/// Further conditions, each with its sentence. `records` and `clock` are the tables' rows of `pg_class`.
const RISKS: [(&str, &str); 6] = [
    (
        "current_setting('synchronous_commit') = 'off'",
        "it has synchronous_commit off. The store's own transactions switch it on",
    ),
    (
        "current_setting('synchronous_commit') = 'local' AND current_setting('synchronous_standby_names') <> ''",
        "synchronous_commit is local. The store's own transactions wait for the standby all the same",
    ),
    (
        "row_security_active(records.oid)",
        "its table has row-level security. A record that a policy hides is missing from `list`, and can't be replayed: \
         ALTER TABLE idempotency_v1.records DISABLE ROW LEVEL SECURITY",
    ),
    (
        "current_setting('autovacuum') = 'off' OR 'autovacuum_enabled=false' = ANY (records.reloptions)
            OR 'autovacuum_enabled=off' = ANY (records.reloptions)",
        "it has autovacuum off, so the table grows beyond any limit unless you vacuum it",
    ),
    (
        "clock.relreplident = 'd' AND NOT clock.relhasindex AND NOT pg_has_role(clock.relowner, 'USAGE')
            AND EXISTS (SELECT FROM pg_publication_tables WHERE schemaname = 'idempotency_v1' AND tablename = 'clock')",
        "a publication would keep the store from undoing a jump of the server's clock, and new keys would get 503. Have the \
         table's owner run: ALTER TABLE idempotency_v1.clock REPLICA IDENTITY FULL",
    ),
    (
        "pg_total_relation_size(records.oid) > $1 * 1.5",
        "its table has grown far beyond the limit. A long transaction or an idle replication slot keeps PostgreSQL from using \
         the room of deleted rows again: end it. Only VACUUM FULL gives that room back. It locks the table, so payments get 503 \
         until it ends",
    ),
];

/// Returns the sentences of those `RISKS` that hold, and of each that the user may not check.
pub fn find(session: &Session, size_limit: Option<u64>) -> Result<Vec<String>, Error> {
    let asynchronous = format!("{ASYNCHRONOUS_STANDBYS}: {ASYNCHRONOUS_STANDBYS_REMEDY}");
    let losses = LOSSES_IN_A_CRASH
        .map(|(condition, problem, remedy)| (condition, format!("{problem}: {remedy}")));
    let mut risks = Vec::from_iter(
        losses
            .iter()
            .map(|(condition, text)| (*condition, text.as_str())),
    );
    risks.extend(RISKS);
    risks.push((standbys::ARE_ASYNCHRONOUS, asynchronous.as_str()));

    if let Ok(found) = evaluate(session, &risks, size_limit)? {
        return Ok(found);
    }

    let mut found = Vec::new();
    for risk @ (_, sentence) in risks {
        match evaluate(session, &[risk], size_limit)? {
            Ok(holding) => found.extend(holding),
            Err(Denied(error)) => {
                let subject = sentence.split([',', '.', ':']).next().unwrap_or(sentence);
                found.push(format!("the store can't check whether {subject} ({error})"));
            }
        }
    }
    Ok(found)
}

/// Returns the problem and the remedy of those `LOSSES_IN_A_CRASH` that hold.
pub fn losses_in_a_crash(session: &Session) -> Result<Vec<(&'static str, &'static str)>, Error> {
    let conditions = LOSSES_IN_A_CRASH.map(|(condition, ..)| condition);
    let rows = session.query(&format!("SELECT {}", conditions.join(", ")), &[])?;

    let mut found = Vec::new();
    for (index, (_, problem, remedy)) in LOSSES_IN_A_CRASH.into_iter().enumerate() {
        if column(first(&rows)?, index)? {
            found.push((problem, remedy));
        }
    }
    Ok(found)
}

/// An administrator has hidden a view or a function that a condition needs.
struct Denied(Error);

/// Evaluates these conditions in one query, and returns the sentences of those that hold.
fn evaluate(
    session: &Session,
    risks: &[(&str, &str)],
    size_limit: Option<u64>,
) -> Result<Result<Vec<String>, Denied>, Error> {
    let conditions: Vec<&str> = risks.iter().map(|(condition, _)| *condition).collect();
    let statement = format!(
        "SELECT {} FROM pg_class AS records, pg_class AS clock
        WHERE records.oid = 'idempotency_v1.records'::regclass AND clock.oid = 'idempotency_v1.clock'::regclass",
        conditions.join(", ")
    );

    let limit = size_limit.map(signed);
    let rows = match session.read_only(|session| session.query(&statement, &[(&limit, Type::INT8)]))
    {
        Ok(rows) => rows,
        Err(failure) if failure.state == Some(SqlState::INSUFFICIENT_PRIVILEGE) => {
            return Ok(Err(Denied(failure.error)));
        }
        Err(failure) => return Err(failure.into()),
    };
    let row = first(&rows)?;

    let mut found = Vec::new();
    for (index, (_, risk)) in risks.iter().enumerate() {
        if column(row, index) == Ok(true) {
            found.push((*risk).to_owned());
        }
    }
    Ok(Ok(found))
}
