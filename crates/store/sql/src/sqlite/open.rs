//! Connects to a file, either as the process that serves it or as another process.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use super::clock::Machine;
use super::refusal::{check_identity, empty, failure, is_damage, missing};
use super::served::Served;
use super::volume::refuse_single_mount;
use super::{APPLICATION_ID, File, read_mark, wal_and_shm};
use crate::error::Error;

/// Earlier versions of SQLite can lose commits when two processes write.
const MIN_SQLITE: i32 = 3_051_003;
/// How long the engine waits for another process's lock. It tries again while its calls have time.
const BUSY_TIMEOUT: Duration = Duration::from_millis(50);
/// `fullfsync` is what makes macOS flush. `secure_delete` overwrites a deleted response where that
/// costs no write.
const SETTINGS: &str = "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA secure_delete = FAST; PRAGMA cache_size = -65536;
    PRAGMA wal_autocheckpoint = 4000; PRAGMA journal_size_limit = 20000000";

impl File {
    /// Opens a file that exists, and changes nothing in one that is not ours.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, Error> {
        let file = Self::connect(path, timeout)?;
        file.set_checkpoint_on_close(true);
        Ok(file)
    }

    /// Opens a connection, and checks that the file is a store of this version. The connection
    /// makes no checkpoint when it closes, so a file that is refused stays unchanged.
    fn connect(path: &Path, timeout: Duration) -> Result<Self, Error> {
        if rusqlite::version_number() < MIN_SQLITE {
            return Err(Error::invalid(format!(
                "this build has SQLite {}, which can lose commits",
                rusqlite::version()
            )));
        }

        let found = path.metadata().map_err(|error| missing(path, &error))?;
        // SQLite would delete the log of an empty file.
        if found.is_file() && found.len() == 0 {
            return Err(empty(path));
        }

        // SQLite keeps the `-wal` and `-shm` files beside the target of a symbolic link.
        let path = &path.canonicalize().map_err(|error| missing(path, &error))?;
        refuse_single_mount(path)?;

        let failed = |error| failure(path, &error);
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags).map_err(failed)?;
        connection.busy_timeout(timeout).map_err(failed)?;
        connection
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
            .map_err(failed)?;

        refuse_foreign_file(&connection, path)?;

        connection.execute_batch(SETTINGS).map_err(failed)?;
        let mark = read_mark(&connection).map_err(failed)?;

        Ok(Self {
            connection,
            path: path.to_owned(),
            inode: (found.dev(), found.ino()),
            wal_and_shm: wal_and_shm(path),
            served: None,
            mark,
            read_at: Instant::now(),
        })
    }

    /// Opens the file for the engine: checks that it is in place, writable and not known as
    /// damaged, moves its log into it, and starts the clock in memory at the first connection.
    pub(super) fn open_to_serve(served: &Arc<Served>) -> Result<Self, Error> {
        let path = &served.path;
        let failed = |error| failure(path, &error);

        served.check_in_place()?;
        served.check_access()?;
        served.check_repair(|| Self::is_intact(path))?;

        let file = Self::connect(path, BUSY_TIMEOUT)?;
        // A restored backup is not in WAL mode yet.
        file.connection
            .pragma_update(None, "journal_mode", "WAL")
            .map_err(failed)?;
        let mark = read_mark(&file.connection).map_err(failed)?;

        // The log may end in a commit whose flush has failed or never began. Linux doesn't try such
        // pages again, and after a power cut their gap would hide all later commits. A full disk
        // must not keep the replays from being served.
        match file.checkpoint() {
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::DiskFull) => {
                return Err(failed(error));
            }
            _ => file.set_checkpoint_on_close(true),
        }

        served
            .memory()
            .clock
            .get_or_insert_with(|| mark.advanced_by_both_clocks(Machine::read()));
        Ok(Self {
            served: Some(Arc::clone(served)),
            wal_and_shm: wal_and_shm(path),
            mark,
            ..file
        })
    }

    /// Runs SQLite's quick check, over a connection of its own.
    fn is_intact(path: &Path) -> Result<bool, Error> {
        let file = Self::connect(path, BUSY_TIMEOUT)?;
        let checked = file
            .connection
            .query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));

        match checked {
            Ok(result) => Ok(result == "ok"),
            Err(error) if is_damage(&error) => Ok(false),
            Err(error) => Err(failure(path, &error)),
        }
    }
}

/// Fails unless the file's header says that it is a store of this version.
fn refuse_foreign_file(connection: &Connection, path: &Path) -> Result<(), Error> {
    let failed = |error| failure(path, &error);
    let number = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i32>(0));

    let is_ours = match number("application_id") {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => false,
        found => found.map_err(failed)? == APPLICATION_ID,
    };
    let version = if is_ours {
        number("user_version").map_err(failed)?
    } else {
        0
    };

    check_identity(path, is_ours, version)
}
