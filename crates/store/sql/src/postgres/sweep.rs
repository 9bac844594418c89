//! Deletes expired rows, without reading again those that it has deleted before.
//!
//! While a long transaction such as `pg_dump` is open, deleted rows stay in the index. A sweep that
//! began at the earliest expiry would read them all each time, and payments wait for it.

use std::ops::RangeInclusive;

use idempotency::clock::Timestamp;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::session::{Parameter, Session};
use super::{column, first};
use crate::backend::signed;
use crate::error::Error;

/// A row that was claimed again in the meantime is locked, or no longer expired. Without `+ 0`, the
/// planner may use the index for that last check, and read it from its beginning.
const DELETE: &str = "DELETE FROM idempotency_v1.records WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM idempotency_v1.records WHERE expires BETWEEN $1 AND $2 ORDER BY expires LIMIT $3 FOR UPDATE SKIP LOCKED
)) AND expires + 0 <= $2 RETURNING expires";

/// How many transactions have begun since the oldest snapshot that keeps deleted rows. Every user
/// may read these columns. Autovacuum, which keeps no rows, has no user, and a standby has no
/// database.
const SNAPSHOT_AGE: &str = "SELECT greatest(0,
    (SELECT max(age(backend_xmin)) FROM pg_stat_activity
        WHERE usesysid IS NOT NULL AND (datname IS NULL OR datname = current_database())),
    (SELECT max(age(xmin)) FROM pg_replication_slots))";
/// A younger snapshot has seen too few sweeps to keep many deleted rows.
const LONG_TRANSACTION_AGE: i32 = 1_000;

/// Rows that expired this long ago are searched each time, and few transactions last as long. That
/// finds the rows that a sweep has passed, as when they were locked, and the keys that versions up
/// to 0.9.0 have released, whose expiry is 0.
const LEFTOVER_AGE_MILLIS: i64 = 24 * 60 * 60 * 1000;

/// A released key's expiry is the time of its release plus this. The sum is negative, which every
/// version reads as 0, whatever its clock says. With one expiry for all, a sweep could not resume.
const RELEASE_OFFSET: i64 = -(1 << 48);
/// Another instance may commit a release this long after it has read the time.
const RELEASE_DELAY_MILLIS: i64 = 5_000;

/// Returns the column `expires` for a row that is written at `now`, on the store's clock.
pub fn stored_expiry(expires: Timestamp, now: i64) -> i64 {
    match signed(expires.as_millis()) {
        0 => release_expiry(now),
        millis => millis,
    }
}

/// The progress of one connection's sweeps.
#[derive(Default)]
pub struct Sweeper {
    /// `None` before the first sweep.
    cursors: Option<Cursors>,
}

/// The expiries at which the next sweep begins.
struct Cursors {
    records: i64,
    releases: i64,
}

impl Sweeper {
    /// Deletes up to `max_rows` rows that have expired by `now`, and returns their number.
    pub fn sweep(
        &mut self,
        session: &Session,
        now: Timestamp,
        max_rows: usize,
    ) -> Result<usize, Error> {
        let now = signed(now.as_millis());
        let caught_up = Cursors::caught_up(now);
        let cursors = match &mut self.cursors {
            Some(cursors) => cursors,
            unset @ None => unset.insert(Cursors::for_first_sweep(session, now)?),
        };

        let mut rows_left = max_rows;
        for (cursor, last_expiry, next_start) in [
            (&mut cursors.records, now, caught_up.records),
            (&mut cursors.releases, -1, caught_up.releases),
        ] {
            let expiries = delete(session, *cursor..=last_expiry, rows_left)?;
            rows_left -= expiries.len();
            if rows_left == 0 {
                // Further rows may have the same expiry as the last one.
                *cursor = expiries.into_iter().fold(*cursor, i64::max);
                return Ok(max_rows);
            }
            *cursor = next_start;
        }

        let long_ago = now.saturating_sub(LEFTOVER_AGE_MILLIS).max(0);
        for leftovers in [0..=long_ago, i64::MIN..=release_expiry(long_ago)] {
            rows_left -= delete(session, leftovers, rows_left)?.len();
        }
        Ok(max_rows - rows_left)
    }
}

impl Cursors {
    /// Begins at the earliest row, unless a long transaction keeps the rows that earlier
    /// connections have deleted. Reading those could exceed the timeout, on each new connection
    /// again. The rows that are skipped in that case become leftovers.
    fn for_first_sweep(session: &Session, now: i64) -> Result<Self, Error> {
        if has_long_transaction(session)? {
            return Ok(Self::caught_up(now));
        }
        Ok(Self {
            records: 0,
            releases: i64::MIN,
        })
    }

    fn caught_up(now: i64) -> Self {
        Self {
            records: now,
            releases: release_expiry(now.saturating_sub(RELEASE_DELAY_MILLIS)),
        }
    }
}

fn release_expiry(released_at: i64) -> i64 {
    released_at.saturating_add(RELEASE_OFFSET).min(-1)
}

fn has_long_transaction(session: &Session) -> Result<bool, Error> {
    match session.query(SNAPSHOT_AGE, &[]) {
        Ok(rows) => Ok(column::<i32>(first(&rows)?, 0)? > LONG_TRANSACTION_AGE),
        // An administrator who hides these views must not stop the store.
        Err(failure) if failure.state == Some(SqlState::INSUFFICIENT_PRIVILEGE) => Ok(false),
        Err(failure) => Err(failure.into()),
    }
}

/// Deletes the earliest rows whose expiry is in the range, and returns their expiries.
fn delete(
    session: &Session,
    expiries: RangeInclusive<i64>,
    max_rows: usize,
) -> Result<Vec<i64>, Error> {
    let parameters: [Parameter<'_>; 3] = [
        (expiries.start(), Type::INT8),
        (expiries.end(), Type::INT8),
        (&signed(max_rows), Type::INT8),
    ];

    let deleted = session.query(DELETE, &parameters)?;
    deleted.iter().map(|row| column(row, 0)).collect()
}
