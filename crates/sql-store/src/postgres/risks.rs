//! What the store needs of a server and can't enforce. Each warning calls the server "it".

use tokio_postgres::types::Type;

use super::session::Session;
use super::{column, first};
use crate::backend::signed;
use crate::error::Error;

/// A condition in SQL, and what it means. `records` and `clock` are the tables' rows of `pg_class`.
const RISKS: [(&str, &str); 9] = [
    (
        "current_setting('fsync') = 'off'",
        "it has fsync off, so a crash of its machine can lose records, and their keys run again: set fsync = on",
    ),
    (
        "current_setting('synchronous_commit') = 'off'",
        "it has synchronous_commit off. The store's own transactions switch it on",
    ),
    (
        "current_setting('synchronous_commit') = 'local' AND current_setting('synchronous_standby_names') <> ''",
        "synchronous_commit is local. The store's own transactions wait for the standby all the same",
    ),
    (
        "EXISTS (SELECT FROM pg_stat_replication WHERE state IS DISTINCT FROM 'backup')
            AND current_setting('synchronous_standby_names') = ''",
        "its standbys are asynchronous, so a failover can lose records, and their keys run again: set synchronous_standby_names",
    ),
    (
        "records.relpersistence <> 'p'",
        "its table is unlogged, so a crash or a failover loses all records, and their keys run again: \
         ALTER TABLE idempotency_v1.records SET LOGGED",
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
         the room of deleted rows again: end it. Only VACUUM FULL gives that room back",
    ),
];

/// Evaluates all conditions of `RISKS` in one query, and returns the sentences of those that hold.
pub fn find(session: &Session, size_limit: Option<u64>) -> Result<Vec<String>, Error> {
    let conditions = RISKS.map(|(condition, _)| condition).join(", ");
    let statement = format!(
        "SELECT {conditions} FROM pg_class AS records, pg_class AS clock
        WHERE records.oid = 'idempotency_v1.records'::regclass AND clock.oid = 'idempotency_v1.clock'::regclass"
    );
    let rows = session.query(&statement, &[(&size_limit.map(signed), Type::INT8)])?;
    let row = first(&rows)?;

    let mut found = Vec::new();
    for (index, (_, risk)) in RISKS.iter().enumerate() {
        if column(row, index) == Ok(true) {
            found.push((*risk).to_owned());
        }
    }
    Ok(found)
}
