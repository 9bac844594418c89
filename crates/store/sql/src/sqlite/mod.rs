//! The records in an SQLite file, with a write-ahead log that is flushed at each commit.
//!
//! This file has the transaction and its time. `open` makes the connection, and `rows` has the
//! statements.
//!
//! A mark pairs the store's time with what the machine's clocks said at that moment. The process
//! that serves the file is the one that runs the engine on it. The record commands open it beside
//! that process.

mod clock;
mod configurations;
mod lost;
mod open;
mod ownership;
mod refusal;
mod rows;
mod served;
mod volume;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use idempotency::record::row::Now;
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use self::clock::{Machine, Mark};
pub use self::configurations::Configurations;
pub use self::lost::LostFile;
pub use self::ownership::{Ownership, is_served};
use self::refusal::{failure, is_damage};
use self::served::Served;
pub use self::volume::{DEFAULT_SIZE_LIMIT, default_size_limit, volatility};
use crate::backend::timestamp;
use crate::error::{Error, ErrorKind};

pub const SCHEMA: &str = include_str!("schema.sql");
const APPLICATION_ID: i32 = i32::from_be_bytes(*b"IDEM");
const SCHEMA_VERSION: i32 = 1;

/// A device, and the number of a file on it.
type Inode = (u64, u64);

pub struct File {
    connection: Connection,
    path: PathBuf,
    /// What the path was, and its `-wal` and `-shm` files.
    inode: Inode,
    wal_and_shm: [Option<Inode>; 2],
    /// Only the process that serves the file has it, and with it a clock. Others go by the mark in
    /// the file.
    served: Option<Arc<Served>>,
    /// The mark that the file has.
    mark: Mark,
    read_at: Instant,
}

impl File {
    /// Moves the write-ahead log into the file. Returns `false` if another connection has blocked
    /// that.
    fn checkpoint(&self) -> rusqlite::Result<bool> {
        self.connection
            .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                Ok(row.get::<_, i32>(0)? == 0)
            })
    }

    fn set_checkpoint_on_close(&self, is_wanted: bool) {
        let _ = self
            .connection
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, !is_wanted);
    }

    /// Fails unless the open files are those that a restart would find. If the served file was
    /// moved or its log deleted, it first tries to save the log's records into the file.
    fn check_files_in_place(&self) -> Result<(), Error> {
        let error = |kind, why: &str| Error::new(kind, format!("{}: {why}", self.path.display()));

        let Some(served) = &self.served else {
            if inode(&self.path) == Some(self.inode) && wal_and_shm(&self.path) == self.wal_and_shm
            {
                return Ok(());
            }
            return Err(error(
                ErrorKind::Unavailable,
                "it was replaced while it was open",
            ));
        };

        if let Err(error) = served.check_in_place() {
            // The log stays behind, so its records must go with the file.
            if served.has_moved() {
                let _ = self.checkpoint();
            }
            return Err(error);
        }
        if wal_and_shm(&self.path) == self.wal_and_shm {
            return Ok(());
        }

        // Only this connection still has the deleted log. If the checkpoint fails, `Conflict` makes
        // the engine keep the connection, and try again.
        let kind = if self.checkpoint() == Ok(true) {
            ErrorKind::Unavailable
        } else {
            ErrorKind::Conflict
        };
        Err(error(
            kind,
            "its -wal or -shm file was deleted while it was open",
        ))
    }

    /// Runs `work` in a transaction that starts with the statement `begin`, and rolls back if it
    /// fails. A file that is displaced or damaged gets no checkpoint when it is closed.
    fn transact<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Self) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        if let Err(error) = self.check_files_in_place() {
            self.set_checkpoint_on_close(false);
            return Err(error);
        }

        let done = self.run_and_commit(begin, work);
        if !self.connection.is_autocommit() {
            let _ = self.execute("ROLLBACK");
        }

        if done.as_ref().is_err_and(is_damage) {
            self.set_checkpoint_on_close(false);
            if let Some(served) = &self.served {
                served.note_damage();
            }
        }

        done.map_err(|error| failure(&self.path, &error))
    }

    fn run_and_commit<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Self) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        self.execute(begin)?;
        let result = work(self)?;
        self.execute("COMMIT")?;
        Ok(result)
    }

    fn execute(&self, sql: &str) -> rusqlite::Result<usize> {
        self.connection.prepare_cached(sql)?.execute([])
    }

    /// Returns the present time as a mark: from the clock in memory if this process serves the
    /// file, and otherwise from the mark in the file.
    fn now(&mut self) -> rusqlite::Result<Mark> {
        let in_memory = self
            .served
            .as_ref()
            .and_then(|served| served.memory().clock.clone());
        match in_memory {
            Some(mark) => Ok(mark.advanced_by_uptime(Machine::read())),
            None => Ok(read_mark(&self.connection)?.advanced_by_both_clocks(Machine::read())),
        }
    }

    /// Returns the present time, and notes the moment from which the deadline of `swap` counts.
    fn read_time(&mut self) -> rusqlite::Result<Now> {
        self.read_at = Instant::now();
        let now = self.now()?;
        Ok(Now {
            store: timestamp(now.store),
            wall: timestamp(now.machine.wall).as_millis(),
        })
    }

    /// Writes the present time into the file if `is_stale(stored, now)` holds. Does nothing unless
    /// this process serves the file.
    fn renew_mark(&mut self, is_stale: impl Fn(&Mark, &Mark) -> bool) -> rusqlite::Result<()> {
        let now = self.now()?;
        let Some(served) = &self.served else {
            return Ok(());
        };
        if !is_stale(&self.mark, &now) {
            return Ok(());
        }

        let Mark {
            store,
            machine: Machine { wall, boot, uptime },
        } = &now;
        let mut update = self
            .connection
            .prepare_cached("UPDATE clock SET store = ?, wall = ?, boot = ?, uptime = ?")?;
        update.execute((store, wall, boot, uptime))?;

        served.memory().clock = Some(now.clone());
        self.mark = now;
        Ok(())
    }
}

fn read_mark(connection: &Connection) -> rusqlite::Result<Mark> {
    let mark = |row: &rusqlite::Row<'_>| {
        Ok(Mark {
            store: row.get(0)?,
            machine: Machine {
                wall: row.get(1)?,
                boot: row.get(2)?,
                uptime: row.get(3)?,
            },
        })
    };
    connection
        .prepare_cached("SELECT store, wall, boot, uptime FROM clock")?
        .query_row([], mark)
}

fn inode(path: &Path) -> Option<Inode> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

fn wal_and_shm(path: &Path) -> [Option<Inode>; 2] {
    ["-wal", "-shm"].map(|suffix| inode(&beside(path, suffix)))
}

/// `path` with `suffix` appended, as in `records.db-wal`.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
