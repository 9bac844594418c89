//! Finds or creates the tables.

use tokio_postgres::error::SqlState;

use super::server::Postgres;
use super::session::{Failure, NO_PRIMARY_KEY, Session};
use super::{SCHEMA, column, first};
use crate::error::Error;

const INSPECT: &str = "
SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = 'idempotency_v1' AND tablename = 'records'),
    EXISTS (SELECT FROM pg_namespace WHERE nspname ~ '^idempotency_v[0-9]+$' AND nspname <> 'idempotency_v1'),
    EXISTS (SELECT FROM pg_namespace WHERE nspname = 'idempotency_v1'),
    pg_is_in_recovery(),
    EXISTS (SELECT FROM pg_index JOIN pg_class ON pg_class.oid = indrelid JOIN pg_namespace ON pg_namespace.oid = relnamespace
        WHERE nspname = 'idempotency_v1' AND relname = 'records' AND indisunique),
    EXISTS (SELECT FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
        WHERE nspname = 'idempotency_v1' AND relname = 'records' AND row_security_active(pg_class.oid)
        AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = pg_class.oid))";

const HAS_ROW_SECURITY: &str = "SELECT row_security_active('idempotency_v1.clock')";

const NO_CLOCK: &str = "the table idempotency_v1.clock lacks its row, as after a dump without data or a TRUNCATE. If a \
                            restore is running, wait for its end. Otherwise restore the records \
                            (docs/deploy/sql.md#backup-and-restore), or go on without the lost ones, whose retries then run \
                            again: INSERT INTO idempotency_v1.clock VALUES (0)";

const HIDDEN_ROWS: &str = "row-level security hides the store's rows from this user, so don't restore anything. Have the \
                           tables' owner run: ALTER TABLE idempotency_v1.records DISABLE ROW LEVEL SECURITY; \
                           ALTER TABLE idempotency_v1.clock DISABLE ROW LEVEL SECURITY";

const CLOCK_ROW: &str = "SELECT correction FROM idempotency_v1.clock LIMIT 1";

pub fn has_table(session: &Session) -> Result<bool, Error> {
    column(first(&session.query(INSPECT, &[])?)?, 0)
}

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

    // Without a policy, the table would seem to be empty.
    let hides_all_records: bool = column(row, 5)?;
    if hides_all_records {
        return Err(Error::unavailable(format!("{name}: {HIDDEN_ROWS}")));
    }

    if may_create {
        let has_primary_key: bool = column(row, 4)?;
        if !has_primary_key {
            return Err(Error::unavailable(format!("{name}: {NO_PRIMARY_KEY}")));
        }
        // The row is not created here, because a restore may still be filling the tables.
        if session.query(CLOCK_ROW, &[])?.is_empty() {
            return Err(missing_clock(session));
        }
    }
    Ok(false)
}

/// Says why the table `clock` shows no row.
pub fn missing_clock(session: &Session) -> Error {
    let cause = match has_row_security(session) {
        Ok(true) => HIDDEN_ROWS,
        Ok(false) => NO_CLOCK,
        Err(error) => return error,
    };

    Error::unavailable(format!("{}: {cause}", session.name()))
}

fn has_row_security(session: &Session) -> Result<bool, Error> {
    let rows = session.query(HAS_ROW_SECURITY, &[])?;
    column(first(&rows)?, 0)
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
