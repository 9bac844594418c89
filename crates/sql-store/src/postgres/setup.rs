//! Finds or creates the tables.

use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::server::Postgres;
use super::session::{Failure, NO_CLOCK, NO_PRIMARY_KEY, Session};
use super::{SCHEMA, column, first};
use crate::error::Error;

const INSPECT: &str = "
SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = 'idempotency_v1' AND tablename = 'records'),
    EXISTS (SELECT FROM pg_namespace WHERE nspname ~ '^idempotency_v[0-9]+$' AND nspname <> 'idempotency_v1'),
    EXISTS (SELECT FROM pg_namespace WHERE nspname = 'idempotency_v1'),
    pg_is_in_recovery(),
    EXISTS (SELECT FROM pg_index JOIN pg_class ON pg_class.oid = indrelid JOIN pg_namespace ON pg_namespace.oid = relnamespace
        WHERE nspname = 'idempotency_v1' AND relname = 'records' AND indisunique)";

const CLOCK_ROW: &str = "SELECT correction FROM idempotency_v1.clock LIMIT 1";

/// What a statement of an instance has been waiting for since more than `$1` seconds.
const STALLED: &str = "SELECT lower(wait_event) FROM pg_stat_activity
    WHERE usename = current_user AND datname = current_database() AND application_name = current_setting('application_name')
    AND lower(wait_event) IN ('syncrep', 'walsync', 'walwrite', 'relation') AND query_start < now() - $1 * interval '1 second'";

/// Checks that the database has this version's tables, and creates them if they are missing and
/// `may_create` is set. That flag marks the start of a process that will serve them, so it also
/// refuses a standby, a table without a primary key, and a clock without its row. Returns whether
/// it has created them.
pub fn prepare(session: &Session, server: &Postgres, may_create: bool) -> Result<bool, Error> {
    let name = session.name();
    let rows = session.query(INSPECT, &[])?;
    let row = first(&rows)?;

    let has_table: bool = column(row, 0)?;
    let has_newer: bool = column(row, 1)?;
    let has_schema: bool = column(row, 2)?;
    let is_standby: bool = column(row, 3)?;

    if has_newer {
        return Err(Error::invalid(format!(
            "{name}: a newer version of idempotency has its schema there: use that version. Nothing was changed"
        )));
    }
    if is_standby && may_create {
        return Err(Error::unavailable(format!(
            "{name}: it is a standby: give the address of the primary"
        )));
    }
    if !has_table && !may_create {
        return Err(Error::invalid(format!(
            "{name}: it has no table idempotency_v1.records: check the database. Only the start of `run` or `serve-store` creates it"
        )));
    }

    if !has_table {
        return create(session, server, has_schema);
    }

    if may_create {
        let has_primary_key: bool = column(row, 4)?;
        if !has_primary_key {
            return Err(Error::unavailable(format!("{name}: {NO_PRIMARY_KEY}")));
        }
        // The row is not created here, because a restore may still be filling the tables.
        if session.query(CLOCK_ROW, &[])?.is_empty() {
            return Err(Error::unavailable(format!("{name}: {NO_CLOCK}")));
        }
    }
    Ok(false)
}

/// Fails while an earlier statement of this application is still waiting in the server. The
/// server's process goes on waiting when its client has given up, so one more after each timeout
/// would use up `max_connections`.
pub fn refuse_while_stalled(session: &Session, timeout: Duration) -> Result<(), Error> {
    let rows = session.query(STALLED, &[(&(timeout.as_secs_f64() / 2.0), Type::FLOAT8)])?;
    let Some(row) = rows.first() else {
        return Ok(());
    };

    let cause = match column(row, 0)? {
        "syncrep" => "a synchronous standby",
        "relation" => "a lock on the table",
        _ => "the disk",
    };
    Err(Error::unavailable(format!(
        "{}: an earlier statement still waits for {cause}",
        session.name()
    )))
}

/// Creates the tables. Returns `false` if another instance has just done so.
fn create(session: &Session, server: &Postgres, has_schema: bool) -> Result<bool, Error> {
    // The first line creates the schema, for which PostgreSQL demands the right even if it exists.
    let script = if has_schema {
        SCHEMA.split_once('\n').map_or(SCHEMA, |(_, tables)| tables)
    } else {
        SCHEMA
    };

    let Err(Failure { state, error, .. }) = session.run_script(script) else {
        return Ok(true);
    };

    match state {
        Some(SqlState::INSUFFICIENT_PRIVILEGE) => {
            let user = match server.user() {
                Some(user) => format!("\"{}\"", user.replace('"', "\"\"")),
                None => "THE_USER".to_owned(),
            };
            Err(Error::invalid(format!(
                "{}: this user may not create the tables. Have one who may run this, and start again:\n\n{SCHEMA}\n\
                 GRANT USAGE ON SCHEMA idempotency_v1 TO {user};\n\
                 GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA idempotency_v1 TO {user};",
                session.name()
            )))
        }
        // Another instance was faster.
        Some(
            SqlState::UNIQUE_VIOLATION
            | SqlState::DUPLICATE_TABLE
            | SqlState::DUPLICATE_SCHEMA
            | SqlState::DUPLICATE_OBJECT,
        ) => prepare(session, server, false).map(|_| false),
        _ => Err(error),
    }
}
