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

/// Returns the size of the table's files. From `exact_from` bytes on, it reads a sample of the rows,
/// and leaves out the space that can be reused.
pub fn used_bytes(session: &Session, exact_from: u64) -> Result<u64, Error> {
    let sizes = session.query(SIZE, &[])?;
    let file_bytes: i64 = column(first(&sizes)?, 0)?;
    let file_bytes = file_bytes.unsigned_abs();
    if file_bytes < exact_from {
        return Ok(file_bytes);
    }

    let heap_bytes: i64 = column(first(&sizes)?, 1)?;
    let share = (SAMPLED_BYTES / heap_bytes.max(1) as f64).min(1.0);
    let percent = (share * 100.0) as f32;
    let sample = session.query(SAMPLE, &[(&percent, Type::FLOAT4)])?;
    let sampled_bytes: i64 = column(first(&sample)?, 0)?;

    let live_bytes = sampled_bytes as f64 / share;
    Ok(file_bytes.min((live_bytes / FULL_DENSITY) as u64))
}
