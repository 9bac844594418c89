//! Creates a file, and makes sure that it is ours and that one process serves it.

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;

use super::clock::Machine;
use super::refusal::{failure, missing};
use super::served::Served;
use super::volume::{refuse_single_mount, risk_of_file_system};
use super::{File, SCHEMA, beside};
use crate::error::Error;

/// The right to serve a file.
pub struct Ownership {
    served: Arc<Served>,
    pub is_new: bool,
    /// The lock is on a file of its own, because on some systems it would meet SQLite's locks.
    _lock: fs::File,
}

impl Ownership {
    /// Takes the exclusive right to serve the file, and creates a missing one if `may_create` is
    /// set. Call it before this process has the file open: closing a file ends all locks that the
    /// process has on it.
    pub fn take(path: &Path, may_create: bool) -> Result<Self, Error> {
        let invalid =
            |why: &dyn std::fmt::Display| Error::invalid(format!("{}: {why}", path.display()));

        let is_missing = path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let is_new = is_missing && may_create && create(path)?;

        let real = path.canonicalize().map_err(|error| missing(path, &error))?;
        refuse_single_mount(&real)?;
        let served = Arc::new(Served::new(real)?);

        let lock = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(beside(&served.path, "-lock"))
            .map_err(|error| invalid(&format!("can't write beside it: {error}")))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                served,
                is_new,
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => Err(invalid(
                &"another `idempotency run` or `serve-store` has this file: stop it. Several instances need PostgreSQL. Follow \
                  docs/reference/move-store.md to get there, or retries of earlier requests run again",
            )),
            Err(TryLockError::Error(error)) => Err(invalid(&format!("can't lock it: {error}"))),
        }
    }

    pub fn open(&self) -> Result<File, Error> {
        File::open_to_serve(&self.served)
    }

    /// Returns the risks that come from the file's permissions and its file system.
    pub fn risks(&self) -> Vec<String> {
        let is_shared = self
            .served
            .path
            .metadata()
            .is_ok_and(|found| found.mode() & 0o077 != 0);

        let mut risks = Vec::new();
        if is_shared {
            risks.push(
                "other users have access to it, and it has responses: `chmod 600` it".to_owned(),
            );
        }
        if let Some(risk) = risk_of_file_system(&self.served.path) {
            risks.push(format!(
                "{risk}. To keep the records, stop this command, and move the file together with its -wal file"
            ));
        }
        risks
    }
}

/// Whether a process has the right to serve this file.
pub fn is_served(path: &Path) -> bool {
    let lock = path
        .canonicalize()
        .and_then(|real| fs::File::open(beside(&real, "-lock")));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Creates an empty store at `path`, and returns `false` if another process was faster. It is built
/// under a temporary name and appears whole or not at all, so an empty file is never ours.
fn create(path: &Path) -> Result<bool, Error> {
    let invalid = |why: &dyn std::fmt::Display| {
        Error::invalid(format!("can't create {}: {why}", path.display()))
    };

    if beside(path, "-wal").exists() {
        return Err(invalid(
            &"its -wal file is there without it: put the file back, or delete that one to begin without records, after which all retries run again",
        ));
    }
    let folder = path.parent().unwrap_or(path);
    if !folder.exists() {
        return Err(invalid(&"there is no such folder"));
    }

    // A temporary file is private to its owner, and SQLite gives its other files the same mode.
    let draft = tempfile::Builder::new()
        .prefix(".idempotency-")
        .tempfile_in(folder)
        .map_err(|error| invalid(&error.kind()))?;
    write_schema(draft.path()).map_err(|error| failure(path, &error))?;
    draft
        .as_file()
        .sync_all()
        .map_err(|error| invalid(&error))?;

    match draft.persist_noclobber(path) {
        Ok(_) => {
            let synced = fs::File::open(folder).and_then(|folder| folder.sync_all());
            synced.map_err(|error| invalid(&error))?;
            Ok(true)
        }
        Err(lost) if lost.error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(lost) => Err(invalid(&lost.error)),
    }
}

/// Gives an empty file its tables, and starts its clock.
fn write_schema(path: &Path) -> rusqlite::Result<()> {
    let connection = Connection::open(path)?;
    let Machine { wall, boot, uptime } = Machine::read();

    connection.execute_batch(&format!("BEGIN; {SCHEMA}"))?;
    connection.execute(
        "INSERT INTO clock VALUES (?1, ?1, ?2, ?3)",
        (wall, boot, uptime),
    )?;
    connection.execute_batch("COMMIT; PRAGMA journal_mode = WAL")?;

    connection.close().map_err(|(_, error)| error)
}
