//! The records in a table of PostgreSQL, which any number of instances share. A batch takes two
//! statements.
//!
//! PostgreSQL parses and plans each statement anew, which costs more than the work on one row. So a
//! read or a swap of one row has a simpler statement, with the same safeguards.

mod clock;
mod connector;
mod inspection;
mod monitor;
mod options;
mod risks;
mod server;
mod session;
mod setup;
mod size;
mod stalls;
mod standbys;
mod sweep;
mod tls;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use idempotency::clock::Timestamp;
use idempotency::quota::fill::Fill;
use idempotency::record::row::Now;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, Type};

use self::clock::Reading;
pub use self::connector::Connector;
pub use self::inspection::Inspection;
use self::monitor::{Findings, Monitor};
pub use self::server::{PASSWORD, Postgres};
use self::session::{Failure, Parameter, Session};
use self::size::Files;
use self::stalls::HIDDEN_ACTIVITY;
pub use self::standbys::{ASYNCHRONOUS_STANDBYS, ASYNCHRONOUS_STANDBYS_REMEDY, Standbys};
use self::sweep::{Sweeper, stored_expiry};
use crate::backend::{Backend, Listed, Page, Row, Swap, Wanted, signed, timestamp};
use crate::error::{Error, ErrorKind};
use crate::key::Key;

pub const SCHEMA: &str = include_str!("schema.sql");
/// What stands for `{settings}` in each statement that writes.
const SETTINGS: &str = include_str!("settings.sql");
/// Autovacuum never analyzes a table of one row, so without `LIMIT` the planner expects thousands,
/// and compiles the statement.
const CLOCK: &str = "(SELECT correction FROM idempotency_v1.clock LIMIT 1) AS clock";
const READ: Select<'_> = Select {
    columns: "version, expires, head, piece, place",
    records: "(
        SELECT place, version, expires, head, piece FROM unnest($1, $2, $3) WITH ORDINALITY AS wanted (key, start, bytes, place),
        LATERAL (SELECT version, expires, head, substr(response, start, bytes) AS piece FROM idempotency_v1.records
            WHERE key = wanted.key OFFSET 0) AS one
    ) AS found",
    condition: "true",
};
const READ_ONE: Select<'_> = Select {
    columns: "version, expires, head, substr(response, $2, $3)",
    records: "idempotency_v1.records",
    condition: "key = $1",
};
/// `SETTINGS` makes each write wait for these standbys. Without senders, PostgreSQL ignores them.
const IS_SYNCHRONOUS: &str = "SELECT current_setting('synchronous_standby_names') <> ''
    AND current_setting('max_wal_senders') <> '0'";
/// Keeps a deadline within the range of PostgreSQL's times.
const MAX_WITHIN: Duration = Duration::from_secs(3600);
/// A table without a primary key needs this once a publication has it.
const SET_REPLICA_IDENTITY: &str =
    "SET LOCAL lock_timeout = '200ms'; ALTER TABLE idempotency_v1.clock REPLICA IDENTITY FULL";

/// The latest reading of the server's clock. It outlasts a connection, as a jump at a failover
/// does.
type Latest = Arc<Mutex<Option<Reading>>>;

/// The parts of a statement that reads records together with the time.
struct Select<'a> {
    /// They follow the two of the time. The second of them is never null in a record.
    columns: &'a str,
    records: &'a str,
    /// What follows `ON`.
    condition: &'a str,
}

pub struct Connection {
    session: Arc<Session>,
    latest: Latest,
    sweeper: Sweeper,
    /// Only a connection that serves payments has one.
    monitor: Option<Monitor>,
    is_activity_hidden: bool,
    /// Whether this connection has created the tables.
    pub is_new: bool,
}

pub fn has_table(server: &Postgres, timeout: Duration) -> Result<bool, Error> {
    setup::has_table(&Session::open(server, timeout)?)
}

impl Connection {
    /// Connects to tables that exist.
    pub fn open(server: &Postgres, timeout: Duration) -> Result<Self, Error> {
        Self::prepare(Session::open(server, timeout)?, server, false)
    }

    fn prepare(session: Session, server: &Postgres, may_create: bool) -> Result<Self, Error> {
        let is_new = setup::prepare(&session, server, may_create)?;
        Ok(Self {
            session: Arc::new(session),
            latest: Latest::default(),
            sweeper: Sweeper::default(),
            monitor: None,
            is_activity_hidden: false,
            is_new,
        })
    }

    /// Runs `select`, and returns the rows that have a record, and the time.
    /// If the server's clock has jumped, it writes the correction and fails with `Conflict`, so
    /// that the caller reads again.
    fn query_with_time(
        &self,
        select: &Select<'_>,
        parameters: &[Parameter<'_>],
    ) -> Result<(Vec<tokio_postgres::Row>, Now), Error> {
        let Select {
            columns,
            records,
            condition,
        } = select;
        // The tables are locked in the order of the text. In any other than that of `pg_restore`, a
        // restore could fail with a deadlock.
        let statement = format!(
            "SELECT statement_timestamp(), correction, {columns} FROM {records} RIGHT JOIN {CLOCK} ON {condition}"
        );

        let asked = Instant::now();
        let mut rows = self.session.query(&statement, parameters)?;
        if rows.is_empty() {
            return Err(setup::missing_clock(&self.session));
        }

        let server_time: SystemTime = column(first(&rows)?, 0)?;
        let since_1970 = server_time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let reading = Reading {
            server: signed(since_1970.as_millis()),
            correction: column(first(&rows)?, 1)?,
            asked,
            answered: Instant::now(),
        };

        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(new_correction) = latest.and_then(|before| reading.correction_since(&before)) {
            // `latest` stays as it is. The next reading has another stored correction than it, and
            // so takes the jump as dealt with.
            self.correct_clock(reading.correction, new_correction)?;
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("{}: its clock has jumped", self.session.name()),
            ));
        }
        *latest = Some(reading);

        // Without a record, the one row has only the time. Column 3 is never null in a record.
        rows.retain(|row| column::<Option<i64>>(row, 3) != Ok(None));
        let now = Now {
            store: timestamp(reading.store()),
            wall: timestamp(reading.server).as_millis(),
        };
        Ok((rows, now))
    }

    /// Changes the stored correction of the clock to `to` milliseconds, unless it is no longer
    /// `from`. If a publication forbids the update, it gives the table a replica identity and tries
    /// once more.
    fn correct_clock(&self, from: i64, to: i64) -> Result<(), Error> {
        // A correction that a crash undoes would be a jump that no instance notices.
        let statement = format!(
            "UPDATE idempotency_v1.clock SET correction = $2 WHERE correction = $1 AND {SETTINGS}"
        );
        let correct = || {
            self.session
                .write(&statement, &[(&from, Type::INT8), (&to, Type::INT8)])
                .map(drop)
        };

        match correct() {
            Err(failure) if failure.state == Some(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE) => {
                self.set_replica_identity()?;
                Ok(correct()?)
            }
            done => Ok(done?),
        }
    }

    /// Gives the table `clock` a replica identity, without which PostgreSQL refuses to update a
    /// table that is published for logical replication.
    fn set_replica_identity(&self) -> Result<(), Error> {
        let Err(Failure { error, .. }) = self.session.run_script(SET_REPLICA_IDENTITY) else {
            return Ok(());
        };

        let advice = "its clock has jumped, and a publication forbids the correction. Have the table's owner run: \
                      ALTER TABLE idempotency_v1.clock REPLICA IDENTITY FULL";
        Err(Error {
            message: format!("{error}: {advice}"),
            ..error
        })
    }

    fn read_one(&self, wanted: &Wanted<'_>) -> Result<(Option<Row>, Now), Error> {
        let parameters: [Parameter<'_>; 3] = [
            (&wanted.key.0, Type::BYTEA),
            (&start(wanted), Type::INT4),
            (&int4(wanted.bytes.len()), Type::INT4),
        ];
        let (found, now) = self.query_with_time(&READ_ONE, &parameters)?;
        Ok((found.first().map(record).transpose()?, now))
    }

    fn read_batch(&self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        let keys: Vec<&[u8]> = wanted.iter().map(|wanted| &*wanted.key.0).collect();
        let (starts, lengths): (Vec<i32>, Vec<i32>) = wanted
            .iter()
            .map(|wanted| (start(wanted), int4(wanted.bytes.len())))
            .unzip();

        let parameters: [Parameter<'_>; 3] = [
            (&keys, Type::BYTEA_ARRAY),
            (&starts, Type::INT4_ARRAY),
            (&lengths, Type::INT4_ARRAY),
        ];
        let (found, now) = self.query_with_time(&READ, &parameters)?;

        // `place` counts the wanted keys from 1.
        let mut rows = vec![None; wanted.len()];
        for row in &found {
            let slot = usize::try_from(column::<i64>(row, 6)? - 1)
                .ok()
                .and_then(|place| rows.get_mut(place))
                .ok_or_else(unexpected)?;
            *slot = Some(record(row)?);
        }

        Ok((rows, now))
    }

    /// Returns whether the row was written. `now` is on the store's clock, and `deadline` on the
    /// server's.
    fn swap_one(&self, swap: &Swap<'_>, now: i64, deadline: SystemTime) -> Result<bool, Error> {
        let statement = match swap.expected {
            Some(_) => format!(include_str!("update_one.sql"), settings = SETTINGS),
            None => format!(include_str!("insert_one.sql"), settings = SETTINGS),
        };
        let parameters: [Parameter<'_>; 8] = [
            (&swap.key.0, Type::BYTEA),
            (&swap.expected, Type::INT8),
            (&swap.version, Type::INT8),
            (&stored_expiry(swap.expires, now), Type::INT8),
            (&swap.open_since.map(millis), Type::INT8),
            (&swap.head, Type::BYTEA),
            (&swap.response, Type::BYTEA),
            (&deadline, Type::TIMESTAMPTZ),
        ];

        let written = self.session.write(&statement, &parameters)?;
        Ok(!written.is_empty())
    }

    /// Does what `swap_one` does for any number of rows, in one transaction.
    fn swap_batch(
        &self,
        swaps: &[Swap<'_>],
        now: i64,
        deadline: SystemTime,
    ) -> Result<Vec<bool>, Error> {
        fn each<'s, T>(swaps: &'s [Swap<'_>], field: impl Fn(&'s Swap<'_>) -> T) -> Vec<T> {
            swaps.iter().map(field).collect()
        }

        let keys = each(swaps, |swap| &*swap.key.0);
        let expected = each(swaps, |swap| swap.expected);
        let versions = each(swaps, |swap| swap.version);
        let expires = each(swaps, |swap| stored_expiry(swap.expires, now));
        let open_since = each(swaps, |swap| swap.open_since.map(millis));
        let heads = each(swaps, |swap| &*swap.head);
        let responses = each(swaps, |swap| swap.response);

        let parameters: [Parameter<'_>; 8] = [
            (&keys, Type::BYTEA_ARRAY),
            (&expected, Type::INT8_ARRAY),
            (&versions, Type::INT8_ARRAY),
            (&expires, Type::INT8_ARRAY),
            (&open_since, Type::INT8_ARRAY),
            (&heads, Type::BYTEA_ARRAY),
            (&responses, Type::BYTEA_ARRAY),
            (&deadline, Type::TIMESTAMPTZ),
        ];
        let statement = format!(include_str!("swap.sql"), settings = SETTINGS);
        let rows = self.session.write(&statement, &parameters)?;

        // The statement returns the versions that it has written. They are random, so each
        // identifies its swap.
        let mut written = column::<Option<Vec<i64>>>(first(&rows)?, 0)?.unwrap_or_default();
        written.sort_unstable();
        Ok(each(swaps, |swap| {
            written.binary_search(&swap.version).is_ok()
        }))
    }

    /// Returns the monitor's findings. Without a monitor, it takes a look itself.
    fn findings(&self, size_limit: Option<u64>) -> Result<Findings, Error> {
        if let Some(monitor) = &self.monitor {
            return Ok(monitor.findings.clone());
        }

        let findings = Findings::new(size_limit);
        findings.look(&self.session)?;
        Ok(findings)
    }

    fn used_bytes(&self, size_limit: Option<u64>) -> Result<u64, Error> {
        let files = Files::measure(&self.session)?;
        Ok(self.findings(size_limit)?.used_bytes(files))
    }

    fn query_number(&self, statement: &str, parameters: &[Parameter<'_>]) -> Result<u64, Error> {
        let rows = self.session.query(statement, parameters)?;
        let number: i64 = column(first(&rows)?, 0)?;
        Ok(number.try_into().unwrap_or_default())
    }
}

impl Backend for Connection {
    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        let [one] = wanted else {
            return self.read_batch(wanted);
        };

        let (row, now) = self.read_one(one)?;
        Ok((vec![row], now))
    }

    fn swap(&mut self, swaps: &[Swap<'_>], within: Duration) -> Result<Vec<bool>, Error> {
        // `within` counts from the latest read, which a caller always makes before a swap.
        let reading = self
            .latest
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .ok_or_else(unexpected)?;
        let read_at = UNIX_EPOCH + Duration::from_millis(reading.server.unsigned_abs());
        let deadline = read_at + within.min(MAX_WITHIN);

        match swaps {
            [one] => Ok(vec![self.swap_one(one, reading.store(), deadline)?]),
            _ => self.swap_batch(swaps, reading.store(), deadline),
        }
    }

    fn sweep(&mut self, now: Timestamp, max_rows: usize) -> Result<usize, Error> {
        self.sweeper.sweep(&self.session, now, max_rows)
    }

    fn page(&mut self, page: &Page<'_>) -> Result<(Vec<Listed>, Now), Error> {
        let open = if page.only_open {
            "AND open_since IS NOT NULL"
        } else {
            ""
        };
        let records = format!(
            "(SELECT key, expires, head FROM idempotency_v1.records WHERE key BETWEEN $1 AND $2 {open} ORDER BY key LIMIT $3)
            AS found"
        );

        let select = Select {
            columns: "found.*",
            records: &records,
            condition: "true ORDER BY key",
        };

        let [_, last] = page.range;
        let (rows, now) = self.query_with_time(
            &select,
            &[
                (&page.start(), Type::BYTEA),
                (&last.0, Type::BYTEA),
                (&signed(page.max_rows), Type::INT8),
            ],
        )?;

        let listed = |row| {
            Ok(Listed {
                key: Key(column(row, 2)?),
                expires: timestamp(column(row, 3)?),
                head: column(row, 4)?,
            })
        };
        Ok((rows.iter().map(listed).collect::<Result<_, Error>>()?, now))
    }

    fn estimate_rows(&mut self) -> Result<u64, Error> {
        self.query_number("SELECT greatest(reltuples::bigint, pg_stat_get_live_tuples(oid)) FROM pg_class WHERE oid = 'idempotency_v1.records'::regclass", &[])
    }

    fn fill(&mut self, limit: Option<u64>) -> Result<Fill, Error> {
        Ok(Fill {
            used: self.used_bytes(limit)?,
            limit: limit.unwrap_or_default(),
        })
    }

    fn lack_of_room(&mut self, limit: Option<u64>) -> Result<Option<String>, Error> {
        let Some(limit) = limit else { return Ok(None) };
        if self.used_bytes(Some(limit))? < limit {
            return Ok(None);
        }

        let name = self.session.name();
        Ok(Some(format!(
            "{name} has reached its limit of {limit} bytes: raise --store-limit, or store_limit in the settings"
        )))
    }

    fn risks(&mut self, limit: Option<u64>) -> Result<Vec<String>, Error> {
        let mut risks = self.findings(limit)?.risks();
        if self.is_activity_hidden {
            risks.push(HIDDEN_ACTIVITY.to_owned());
        }
        Ok(risks)
    }

    fn has_synchronous_commits(&mut self) -> Result<Option<bool>, Error> {
        let rows = self.session.query(IS_SYNCHRONOUS, &[])?;
        column(first(&rows)?, 0).map(Some)
    }
}

/// The record in a row of `READ` or `READ_ONE`.
fn record(row: &tokio_postgres::Row) -> Result<Row, Error> {
    Ok(Row {
        version: column(row, 2)?,
        expires: timestamp(column(row, 3)?),
        head: column(row, 4)?,
        piece: column(row, 5)?,
    })
}

/// The first wanted byte, counted from 1 as `substr` does.
fn start(wanted: &Wanted<'_>) -> i32 {
    int4(wanted.bytes.start).saturating_add(1)
}

fn int4(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn millis(time: Timestamp) -> i64 {
    signed(time.as_millis())
}

fn first(rows: &[tokio_postgres::Row]) -> Result<&tokio_postgres::Row, Error> {
    rows.first().ok_or_else(unexpected)
}

fn column<'r, T: FromSql<'r>>(row: &'r tokio_postgres::Row, index: usize) -> Result<T, Error> {
    row.try_get(index).map_err(|_| unexpected())
}

/// The error for a result that lacks an expected row or column.
fn unexpected() -> Error {
    Error::unavailable(
        "PostgreSQL: the tables in the schema idempotency_v1 are not those that this version creates",
    )
}
