//! The sentences that say why a file can't be used.

use std::path::Path;

use rusqlite::ErrorCode;

use super::SCHEMA_VERSION;
use crate::error::{Error, ErrorKind};

pub fn missing(path: &Path, error: &std::io::Error) -> Error {
    let why = if error.kind() == std::io::ErrorKind::NotFound {
        "there is no such file: check the path. Only the start of `idempotency run` creates a store"
            .to_owned()
    } else {
        error.kind().to_string()
    };
    Error::invalid(format!("{}: {why}", path.display()))
}

/// Fails unless the file has our application ID, as `is_ours` says, and this schema version.
pub fn check_identity(path: &Path, is_ours: bool, version: i32) -> Result<(), Error> {
    let why = match version {
        SCHEMA_VERSION if is_ours => return Ok(()),
        2.. if is_ours => "a newer version of idempotency has written it: use that version",
        _ => {
            "it is no store of idempotency, or its beginning is damaged: name another file, or restore it. \
             Retries of the requests that the new file lacks then run again"
        }
    };
    Err(Error::invalid(format!(
        "{}: {why}. Nothing was changed",
        path.display()
    )))
}

/// Turns an error of SQLite into ours, with its kind and the file's name.
pub fn failure(path: &Path, error: &rusqlite::Error) -> Error {
    if is_damage(error) {
        return damaged(path);
    }

    // Only the query of the clock relies on a stored row.
    if matches!(error, rusqlite::Error::QueryReturnedNoRows) {
        return Error::unavailable(format!(
            "{}: its table clock lacks its row, as after a dump without data: restore a backup (docs/deploy/sql.md#backup-and-restore)",
            path.display()
        ));
    }

    let (kind, why) = match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy) => (ErrorKind::Conflict, "another program has locked it"),
        Some(ErrorCode::DiskFull) => (ErrorKind::Full, "its disk is full"),
        Some(ErrorCode::SystemIoFailure) => (
            ErrorKind::Unavailable,
            "its disk fails, or has become read-only",
        ),
        _ => return Error::unavailable(format!("{}: {error}", path.display())),
    };
    Error::new(kind, format!("{}: {why}", path.display()))
}

pub fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}

pub fn damaged(path: &Path) -> Error {
    Error::unavailable(format!(
        "{}: it is damaged: see docs/operate/troubleshooting.md",
        path.display()
    ))
}

pub fn empty(path: &Path) -> Error {
    Error::invalid(format!(
        "{} is empty: restore it, or delete it to begin without records, after which all retries run again",
        path.display()
    ))
}
