//! Remembers the completed records that an operator has deleted.
//!
//! Each worker asks now and then for a record that it has completed, and raises an alert if the
//! store has lost it. For a forgotten record, a row of its own answers in its place. Its key is too
//! short to be a record's.

use std::time::Duration;

use idempotency::record::Owner;

use crate::backend::{Backend, Swap, Wanted};
use crate::error::Error;
use crate::key::Key;

const DEADLINE: Duration = Duration::from_secs(5);

/// The key of the row that says that this owner's record was deleted by an operator.
pub fn key(owner: &Owner) -> Key {
    Key([b"forgotten", owner.bytes().as_slice()].concat())
}

/// Writes a row which says that an operator has deleted this owner's record, and which expires when
/// the record would have. Call it before the row under `record` is deleted.
pub fn note_forgotten(backend: &mut dyn Backend, record: &Key, owner: &Owner) -> Result<(), Error> {
    let (mut rows, _) = backend.read(&[Wanted {
        key: record,
        bytes: 0..0,
    }])?;
    let Some(row) = rows.pop().flatten() else {
        return Ok(());
    };

    let note = Swap {
        key: &key(owner),
        expected: None,
        version: 0,
        expires: row.expires,
        open_since: None,
        head: Vec::new(),
        response: None,
    };
    backend.swap(&[note], DEADLINE).map(drop)
}
