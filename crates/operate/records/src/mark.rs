//! Lets a record's [mark](idempotency::record::mark) follow an operator's change of that record.

use idempotency::record::mark::{Mark, MarkChange, MarkWrite, life_for};

use crate::change::{Change, resolved_life};
use crate::record::Found;
use crate::scan::RECORD_ID_LEN;
use crate::{Error, seal};

/// Calls `apply`, which makes `change`, and `write_mark` for the record's mark if its labels name
/// one. `write_mark` gets the `key_prefix` too.
///
/// A resolution can lengthen the record's life, so its mark is lengthened first. A mark whose record
/// is deleted refuses nothing, so its removal may fail.
pub(crate) fn with_mark<S, T>(
    store: &mut S,
    found: &Found,
    change: &Change<'_>,
    write_mark: impl FnOnce(&mut S, &str, MarkWrite) -> Result<(), Error>,
    apply: impl FnOnce(&mut S) -> Result<T, Error>,
) -> Result<T, Error> {
    change.check(found)?;
    let Some((key_prefix, write)) = mark_write(found, change) else {
        return apply(store);
    };

    if write.change == MarkChange::Remove {
        let applied = apply(store)?;
        let _ = write_mark(store, key_prefix, write);
        Ok(applied)
    } else {
        write_mark(store, key_prefix, write)?;
        apply(store)
    }
}

fn mark_write<'a>(found: &'a Found, change: &Change<'_>) -> Option<(&'a str, MarkWrite)> {
    let key_prefix = found
        .name
        .get(..found.name.len().checked_sub(RECORD_ID_LEN)?)?;
    let (record, _) = seal::identity(found).ok()?;

    let mut labels = found.labels.clone();
    let change = match change {
        Change::Resolve {
            answer, protection, ..
        } => {
            labels.reveal(&record, protection);
            MarkChange::Take {
                life: life_for(resolved_life(found, answer)?),
                replaces: None,
            }
        }
        Change::Release | Change::Forget { .. } => MarkChange::Remove,
    };

    let write = MarkWrite {
        name: labels.mark?,
        mark: Mark::new(record, &found.parsed_owner()?),
        change,
    };
    Some((key_prefix, write))
}
