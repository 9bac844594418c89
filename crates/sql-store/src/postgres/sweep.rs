//! Deletes expired rows, without reading again those that it has deleted before.
//!
//! While a long transaction such as `pg_dump` is open, deleted rows stay in the index. A sweep that
//! began at the earliest expiry would read them all each time, and payments wait for it.

use std::ops::RangeInclusive;

use idempotency::clock::Timestamp;
use tokio_postgres::types::Type;

use super::session::{Parameter, Session};
use crate::backend::signed;
use crate::error::Error;

/// A row that was claimed again in the meantime is locked, or no longer expired.
const DELETE: &str = "DELETE FROM idempotency_v1.records WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM idempotency_v1.records WHERE expires BETWEEN $1 AND $2 ORDER BY expires LIMIT $3 FOR UPDATE SKIP LOCKED
)) AND expires <= $2 RETURNING expires";

/// Rows that expired this long ago are searched each time, and few transactions last as long. That
/// finds the rows of released keys, whose expiry is 0, and any that a sweep has passed, as when they
/// were locked.
const LEFTOVER_AGE_MILLIS: i64 = 24 * 60 * 60 * 1000;

/// The progress of one connection's sweeps.
#[derive(Default)]
pub struct Sweeper {
    /// The expiry at which the next sweep begins.
    resume_at: i64,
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

        let expiries = delete(session, self.resume_at..=now, max_rows)?;
        if expiries.len() == max_rows {
            // Further rows may have the same expiry as the last one.
            self.resume_at = expiries.into_iter().fold(self.resume_at, i64::max);
            return Ok(max_rows);
        }
        self.resume_at = now;

        let long_ago = now.saturating_sub(LEFTOVER_AGE_MILLIS).max(0);
        let leftovers = delete(session, i64::MIN..=long_ago, max_rows - expiries.len())?;
        Ok(expiries.len() + leftovers.len())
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
    deleted.iter().map(|row| super::column(row, 0)).collect()
}
