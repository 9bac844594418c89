//! The row in which `idempotency run` keeps the history of its configurations.
//!
//! Its key is shorter than any record's, so `list` and `inspect` don't show the row. The sweeper
//! deletes it when it has expired.

use std::time::Duration;

use idempotency::clock::Timestamp;

use crate::backend::{Backend, Swap, Wanted};
use crate::error::Error;
use crate::key::Key;

const KEY: &[u8] = b"run-configurations";
const DEADLINE: Duration = Duration::from_secs(5);

/// The row as it was read.
pub struct HistoryRow {
    /// Empty if there is no row.
    pub content: Vec<u8>,
    /// The store's time.
    pub now: Timestamp,
    version: Option<i64>,
}

impl HistoryRow {
    pub fn read(backend: &mut dyn Backend) -> Result<Self, Error> {
        let (mut rows, now) = backend.read(&[Wanted {
            key: &Key(KEY.to_vec()),
            bytes: 0..usize::MAX,
        }])?;
        let row = rows.pop().flatten();

        Ok(Self {
            version: row.as_ref().map(|row| row.version),
            content: row.map(|row| row.piece).unwrap_or_default(),
            now: now.store,
        })
    }

    /// Writes `content`, unless the row has changed since it was read. Returns whether it did.
    pub fn replace(
        &self,
        backend: &mut dyn Backend,
        content: &[u8],
        expires: Timestamp,
    ) -> Result<bool, Error> {
        let swap = Swap {
            key: &Key(KEY.to_vec()),
            expected: self.version,
            version: fastrand::i64(..),
            expires,
            open_since: None,
            head: Vec::new(),
            response: Some(content),
        };
        Ok(backend.swap(&[swap], DEADLINE)? == [true])
    }
}
