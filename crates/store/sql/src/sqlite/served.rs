//! What the process that serves a file knows of it from one connection to the next.
//!
//! SQLite goes on writing to a file that was deleted, replaced or overwritten, where no restart
//! finds the records. So the file is looked at from outside before each transaction.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::Access;

use super::clock::Mark;
use super::refusal::{check_identity, damaged, empty, missing};
use super::{APPLICATION_ID, Inode, beside, inode};
use crate::error::Error;

/// Where the header of an SQLite file has its journal mode, `user_version` and `application_id`.
const JOURNAL_AT: usize = 18;
const VERSION_AT: usize = 60;
const APPLICATION_AT: usize = 68;
const HEADER_BYTES: usize = 100;
const WAL_MODE: u8 = 2;

pub struct Served {
    pub path: PathBuf,
    /// The handle must outlive every connection: to close a file ends all locks that the process
    /// has on it.
    handle: fs::File,
    inode: Inode,
    memory: Mutex<Memory>,
}

#[derive(Default)]
pub struct Memory {
    /// The store's time, from the first connection on.
    pub clock: Option<Mark>,
    /// When the file had last been changed, if it was then found damaged.
    damaged_as_of: Option<(i64, i64)>,
}

impl Served {
    /// Opens the file and checks that it is a store that can be served. It does so without SQLite,
    /// which might recover or convert a file of another program.
    pub fn new(path: PathBuf) -> Result<Self, Error> {
        let invalid = |why: &str| Error::invalid(format!("{}: {why}", path.display()));

        let found = path.metadata().map_err(|error| missing(&path, &error))?;
        if !found.is_file() {
            let what = if found.is_dir() {
                "a folder"
            } else {
                "no regular file"
            };
            return Err(invalid(&format!(
                "it is {what}: name a file, such as records.db"
            )));
        }

        let handle = fs::File::open(&path).map_err(|error| missing(&path, &error))?;
        let served = Self {
            path: path.clone(),
            handle,
            inode: (found.dev(), found.ino()),
            memory: Mutex::default(),
        };

        let is_wal_mode = served.check_header()?;
        if found.nlink() > 1 {
            return Err(invalid(
                "it has a hard link, and each name would have a log of its own: remove the link. If one name has a -wal \
                 file beside it, keep that name, or the latest records are lost and their retries run again",
            ));
        }

        // `VACUUM INTO` writes a file without a log. SQLite would mix the pages of another file's
        // log into it.
        let wal = beside(&path, "-wal");
        if !is_wal_mode && wal.metadata().is_ok_and(|log| log.len() > 0) {
            return Err(invalid(
                "it is a backup, and the -wal file beside it belongs to the file that it has replaced: move that away. \
                 Retries of requests since the backup then run again. Nothing was changed",
            ));
        }

        served.check_access()?;
        Ok(served)
    }

    pub fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails unless the path still leads to the served file, with a valid header. From the first
    /// connection on, the header must also say WAL mode.
    pub fn check_in_place(&self) -> Result<(), Error> {
        let why = match inode(&self.path) {
            None => "it was deleted or moved: put it back",
            Some(found) if found != self.inode => {
                "another file has taken its place: put it back, or restart to use that one, after which the keys that it lacks run again"
            }
            Some(_) => match self.check_header() {
                // There is no clock before the first connection, which switches a restored backup
                // to WAL mode.
                Ok(is_wal_mode) if is_wal_mode || self.memory().clock.is_none() => return Ok(()),
                _ => {
                    "it was overwritten or damaged while it was open: see docs/operate/troubleshooting.md"
                }
            },
        };

        Err(Error::unavailable(format!(
            "{}: {why}",
            self.path.display()
        )))
    }

    /// Whether the file has another name now.
    pub fn has_moved(&self) -> bool {
        inode(&self.path) != Some(self.inode)
            && self.handle.metadata().is_ok_and(|found| found.nlink() > 0)
    }

    /// Fails if the file, or its `-wal` or `-shm` file, is read-only for this user. SQLite would
    /// open it all the same, and leave read-only files beside it.
    pub fn check_access(&self) -> Result<(), Error> {
        for suffix in ["", "-wal", "-shm"] {
            let path = beside(&self.path, suffix);
            if path.exists() && rustix::fs::access(&path, Access::WRITE_OK).is_err() {
                return Err(Error::invalid(format!(
                    "{}: it is read-only for this user",
                    path.display()
                )));
            }
        }

        Ok(())
    }

    /// Remembers that the file is damaged as it is now, which makes `check_repair` fail until it
    /// changes.
    pub fn note_damage(&self) {
        self.memory().damaged_as_of = Some(self.changed_at());
    }

    /// Fails if the file was found damaged, unless it has changed since and `is_intact` confirms
    /// the repair. A write can spread damage, so the file stays closed until then.
    pub fn check_repair(
        &self,
        is_intact: impl FnOnce() -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let Some(before) = self.memory().damaged_as_of else {
            return Ok(());
        };

        let now = self.changed_at();
        let is_repaired = now != before && is_intact()?;
        self.memory().damaged_as_of = (!is_repaired).then_some(now);
        if is_repaired {
            Ok(())
        } else {
            Err(damaged(&self.path))
        }
    }

    /// The file's `ctime`, as seconds and nanoseconds.
    fn changed_at(&self) -> (i64, i64) {
        self.handle
            .metadata()
            .map(|found| (found.ctime(), found.ctime_nsec()))
            .unwrap_or_default()
    }

    /// Fails unless the file's header is that of a store of this version. Returns whether the file
    /// is in WAL mode.
    fn check_header(&self) -> Result<bool, Error> {
        let mut header = [0; HEADER_BYTES];
        let length = self
            .handle
            .read_at(&mut header, 0)
            .map_err(|error| missing(&self.path, &error))?;
        if length == 0 {
            return Err(empty(&self.path));
        }

        let number = |at: usize| {
            header
                .get(at..)
                .and_then(|rest| rest.first_chunk())
                .map_or(0, |bytes| i32::from_be_bytes(*bytes))
        };
        let is_ours =
            header.starts_with(b"SQLite format 3\0") && number(APPLICATION_AT) == APPLICATION_ID;
        check_identity(&self.path, is_ours, number(VERSION_AT))?;

        Ok(header.get(JOURNAL_AT) == Some(&WAL_MODE))
    }
}
