//! Forces one form of PostgreSQL's statements, which the store chooses by the number of rows.
//!
//! There is one form for a single row, and one for several. Forcing either lets every test cover
//! both.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency_sql_store::{Backend, Error, Key, Row, Swap, Wanted};

use crate::database::Swapped;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As the store chooses.
    Either,
    /// A batch is taken apart.
    OneRow,
    /// A single row becomes a batch, together with a row that doesn't exist.
    Batch,
}

impl Form {
    /// Reads the rows in this form.
    pub fn read(
        self,
        backend: &mut dyn Backend,
        wanted: &[Wanted<'_>],
    ) -> Result<Vec<Option<Row>>, Error> {
        match (self, wanted) {
            (Self::OneRow, [_, _, ..]) => {
                let mut rows = Vec::new();
                for one in wanted.chunks(1) {
                    rows.extend(backend.read(one)?.0);
                }
                Ok(rows)
            }
            (Self::Batch, [one]) => {
                let absent = absent_key();
                let padded = [&absent, one.key].map(|key| Wanted {
                    key,
                    bytes: one.bytes.clone(),
                });

                let (mut rows, _) = backend.read(&padded)?;
                assert_eq!(rows.remove(0), None);
                Ok(rows)
            }
            _ => Ok(backend.read(wanted)?.0),
        }
    }

    /// Writes each row if it still has its expected version, and says for each whether it had.
    pub fn swap(self, backend: &mut dyn Backend, swaps: &[Swap<'_>], within: Duration) -> Swapped {
        match (self, swaps) {
            (Self::OneRow, _) => {
                let mut won = Vec::new();
                for one in swaps.chunks(1) {
                    won.extend(backend.swap(one, within)?);
                }
                Ok(won)
            }
            (Self::Batch, [one]) => {
                // This swap expects a version of a row that doesn't exist, so it loses and writes
                // nothing.
                let loser = Swap {
                    key: &absent_key(),
                    expected: Some(-1),
                    version: -2,
                    expires: Timestamp::default(),
                    open_since: None,
                    head: Vec::new(),
                    response: None,
                };
                let copy = Swap {
                    head: one.head.clone(),
                    ..*one
                };

                let mut won = backend.swap(&[loser, copy], within)?;
                assert!(!won.remove(0));
                Ok(won)
            }
            _ => backend.swap(swaps, within),
        }
    }
}

/// It sorts before every other key.
fn absent_key() -> Key {
    Key::parse(&[b'0'; 64]).unwrap()
}
