//! The records in SQLite or PostgreSQL. The rules of `record::row` decide each change, as they do
//! for the filter.

mod row;
mod scan;

use std::time::Duration;

use idempotency::record::mark::MarkWrite;
use idempotency::record::row::{Reply, Request, Resolution, Shown};
use idempotency::store::redis::MAX_RESPONSE_BYTES;
use idempotency_sql_store::{self as sql, Backend, Key, Location, Wanted, execute, note_forgotten};

use self::scan::RowScan;
use crate::answer::Answer;
use crate::change::{Applied, Change, Completion, Rejection, Signature, resolved_life};
use crate::connection::{Load, Records};
use crate::kind::StoreKind;
use crate::mark::with_mark;
use crate::record::{Found, State};
use crate::scan::{Scan, Selection};
use crate::time::millis;
use crate::{Error, ErrorKind, clock};

/// A row would cut a longer text.
const MAX_TEXT_BYTES: usize = u16::MAX as usize;

pub struct Database {
    backend: Box<dyn Backend>,
    kind: StoreKind,
    name: String,
}

impl Database {
    pub fn open(location: &Location, kind: StoreKind, timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            backend: location.connect(timeout).map_err(unavailable)?,
            kind,
            name: location.to_string(),
        })
    }

    /// Reads the record again, and returns its life with `answer`. Since it was shown, its owner
    /// may have renewed it and then lost the lease once more, which only the expiry shows.
    fn present_life(&mut self, name: &str, answer: &Answer) -> Result<Duration, Error> {
        let present = self.read(name)?;
        present
            .and_then(|present| resolved_life(&present, answer))
            .ok_or_else(|| Rejection::Gone.into_error())
    }

    fn change_record(
        &mut self,
        found: &Found,
        change: &Change<'_>,
        signature: Signature<'_>,
    ) -> Result<Applied, Error> {
        let key = key_of(&found.name).ok_or_else(|| Rejection::Unreadable.into_error())?;
        let shown = shown(found, change).ok_or_else(|| Rejection::Unreadable.into_error())?;

        if matches!(change, Change::Forget { .. }) && *found.state.underlying() == State::Completed
        {
            // The note only prevents a false alert about a lost record, so its failure is ignored.
            // If the store takes no writes, the change below reports that.
            let _ = note_forgotten(&mut *self.backend, &key, &shown.owner);
        }

        let mut applied = Applied::default();
        let request = match change {
            Change::Release | Change::Forget { .. } => Request::Forget { shown },
            Change::Resolve {
                answer, protection, ..
            } => {
                let Completion { owner, response } = Completion::new(found, answer, protection)?;
                let resolution = resolution(found, signature)?;
                let life = self.present_life(&found.name, answer)?;
                applied.expires_ms = Some(clock::unix_ms().saturating_add(millis(life)));

                Request::Resolve {
                    shown,
                    owner,
                    life,
                    response,
                    resolution,
                }
            }
        };

        let reply = execute(&mut *self.backend, key, request).map_err(write_error)?;
        if reply == Reply::Applied {
            return Ok(applied);
        }

        match rejection_of(&reply) {
            Some(rejection) => Err(rejection.into_error()),
            None => Err(Error::store(format!("{}: unexpected answer", self.name))),
        }
    }

    fn write_mark(&mut self, key_prefix: &str, write: MarkWrite) -> Result<(), Error> {
        let key = Key::of_mark(key_prefix.as_bytes(), &write.name)
            .ok_or_else(|| Rejection::Unreadable.into_error())?;
        execute(&mut *self.backend, key, Request::Mark(write)).map_err(write_error)?;
        Ok(())
    }
}

impl Records for Database {
    fn read_with_load(&mut self, name: &str) -> Result<(Option<Found>, Option<Load>), Error> {
        let Some(key) = key_of(name) else {
            return Ok((None, None));
        };

        let wanted = Wanted {
            key: &key,
            bytes: 0..MAX_RESPONSE_BYTES,
        };
        let (mut rows, now) = self.backend.read(&[wanted]).map_err(unavailable)?;
        let Some(row) = rows.pop().flatten() else {
            return Ok((None, None));
        };

        let found = row::interpret(
            self.kind,
            name.to_owned(),
            &row.head,
            row.expires,
            Some(row.piece),
            now,
        );
        Ok((found, None))
    }

    fn apply(
        &mut self,
        found: &Found,
        change: &Change<'_>,
        signature: Signature<'_>,
    ) -> Result<Applied, Error> {
        with_mark(self, found, change, Self::write_mark, |database| {
            database.change_record(found, change, signature)
        })
    }

    fn scans(self: Box<Self>, selection: Selection<'_>) -> Result<Vec<Box<dyn Scan>>, Error> {
        Ok(vec![Box::new(RowScan::new(*self, selection)?)])
    }
}

/// Why the store has rejected a change, or `None` if `reply` is no rejection.
fn rejection_of(reply: &Reply) -> Option<Rejection> {
    if *reply == Reply::Changed {
        Some(Rejection::Changed)
    } else if *reply == Reply::Gone {
        Some(Rejection::Gone)
    } else if *reply == Reply::Alive {
        Some(Rejection::Alive)
    } else if *reply == Reply::Unreadable {
        Some(Rejection::Unreadable)
    } else {
        None
    }
}

/// Parses a record's name. Returns `None` for any spelling but the exact one.
fn key_of(name: &str) -> Option<Key> {
    Key::parse(name.as_bytes()).filter(|key| key.name() == name)
}

/// Returns what the row must still have for the change to apply: the state, owner and attempt that
/// the operator saw. `None` if the owner or the attempt is malformed.
fn shown(found: &Found, change: &Change<'_>) -> Option<Shown> {
    Some(Shown {
        state: found.state.stored(),
        owner: found.parsed_owner()?,
        attempt: found.attempt.try_into().ok()?,
        any_lease: matches!(change, Change::Forget { force: true }),
    })
}

/// Builds the note of who has resolved the record and why. Fails if a text is too long for a row.
fn resolution(found: &Found, Signature { by, note }: Signature<'_>) -> Result<Resolution, Error> {
    if by.len().max(note.len()) > MAX_TEXT_BYTES {
        return Err(Error::invalid(format!(
            "--by and --note: a record holds {MAX_TEXT_BYTES} bytes of each. Nothing was changed"
        )));
    }

    Ok(Resolution {
        from: found.unresolved_state(),
        by: by.to_owned(),
        note: note.to_owned(),
        ..Resolution::default()
    })
}

fn unavailable(error: sql::Error) -> Error {
    Error::store(error.message)
}

/// Converts the error of a write, and marks it as unconfirmed unless nothing can have been written.
fn write_error(sql::Error { kind, message, .. }: sql::Error) -> Error {
    match kind {
        sql::ErrorKind::Conflict | sql::ErrorKind::Full => {
            Error::new(ErrorKind::Denied, message + ". Nothing was changed")
        }
        sql::ErrorKind::Invalid => Error {
            is_refused_login: false,
            kind: ErrorKind::Denied,
            message,
            is_unconfirmed: true,
        },
        sql::ErrorKind::Unavailable => Error {
            is_refused_login: false,
            kind: ErrorKind::Store,
            message,
            is_unconfirmed: true,
        },
    }
}
