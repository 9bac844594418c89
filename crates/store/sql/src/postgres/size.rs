//! Measures how much of its limit the table uses. The size of its files alone doesn't tell, because
//! a table never shrinks, but reuses the space of deleted rows.

use tokio_postgres::types::Type;

use super::session::Session;
use super::{column, first};
use crate::error::Error;

const SIZE: &str = "SELECT pg_total_relation_size('idempotency_v1.records'), pg_relation_size('idempotency_v1.records')";
/// The bytes of the rows in `$1` percent of the pages, with about what their headers and the
/// indexes add.
const SAMPLE: &str =
    "SELECT coalesce(sum(octet_length(head) + octet_length(response) + 200), 0)::bigint
    FROM idempotency_v1.records TABLESAMPLE SYSTEM ($1)";
/// About how much of the table is read to estimate the size of its live rows.
const SAMPLED_BYTES: f64 = 4e6;
/// Files whose live rows take this share of them count as fully used.
const FULL_DENSITY: f64 = 0.75;

/// The size of the table's files, which PostgreSQL knows without reading them.
#[derive(Debug, Clone, Copy)]
pub struct Files {
    pub bytes: u64,
    heap_bytes: u64,
}

impl Files {
    pub fn measure(session: &Session) -> Result<Self, Error> {
        let sizes = session.query(SIZE, &[])?;
        let row = first(&sizes)?;

        Ok(Self {
            bytes: column::<i64>(row, 0)?.unsigned_abs(),
            heap_bytes: column::<i64>(row, 1)?.unsigned_abs(),
        })
    }

    /// Far below the limit, it does no harm that reusable space counts as used.
    pub fn are_close_to(self, limit: Option<u64>) -> bool {
        limit.is_some_and(|limit| self.bytes >= limit / 4 * 3)
    }

    /// Estimates how many of these bytes new rows can reuse. It reads a sample of the rows, which
    /// takes seconds on a slow disk.
    pub fn sample_reusable_bytes(self, session: &Session) -> Result<u64, Error> {
        let share = (SAMPLED_BYTES / self.heap_bytes.max(1) as f64).min(1.0);
        let percent = (share * 100.0) as f32;
        let sample = session.query(SAMPLE, &[(&percent, Type::FLOAT4)])?;
        let sampled_bytes: i64 = column(first(&sample)?, 0)?;

        let live_bytes = sampled_bytes as f64 / share;
        Ok(self
            .bytes
            .saturating_sub((live_bytes / FULL_DENSITY) as u64))
    }
}
