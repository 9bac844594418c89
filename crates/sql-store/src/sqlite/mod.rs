//! The records in an SQLite file, with a write-ahead log that is flushed at each commit.

mod clock;
mod ownership;
mod refusal;
mod served;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use idempotency::clock::Timestamp;
use idempotency::record::row::Now;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, OptionalExtension as _, params};

use self::clock::{Machine, Mark};
pub use self::ownership::Ownership;
use self::refusal::{check_identity, empty, failure, is_damage, missing};
use self::served::Served;
use crate::backend::{Backend, Listed, Page, Row, Swap, Wanted, signed, timestamp};
use crate::error::{Error, ErrorKind};
use crate::key::Key;

pub const SCHEMA: &str = include_str!("schema.sql");
pub const DEFAULT_SIZE_LIMIT: u64 = 10 << 30;
const APPLICATION_ID: i32 = i32::from_be_bytes(*b"IDEM");
const SCHEMA_VERSION: i32 = 1;
/// Earlier versions can lose commits when two processes write.
const LEAST_SQLITE: i32 = 3_051_003;
/// What stays free on the disk for the log, and for the results of running requests.
const RESERVE: u64 = 64 << 20;
/// How long the engine waits for another process's lock. It tries again while its calls have time.
const BUSY_TIMEOUT: Duration = Duration::from_millis(50);
/// How far the time in the file may be behind, in milliseconds.
const MARK_LAG: i64 = 1000;
/// A longer response is read in pieces.
const INLINE_BYTES: usize = 4096;
/// `fullfsync` is what makes macOS flush. `secure_delete` overwrites a deleted response where that costs no write.
const SETTINGS: &str = "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA secure_delete = FAST; PRAGMA cache_size = -65536;
    PRAGMA wal_autocheckpoint = 4000; PRAGMA journal_size_limit = 20000000";

/// A device, and the number of a file on it.
type Inode = (u64, u64);

pub struct File {
    connection: Connection,
    path: PathBuf,
    /// What the path was, and its `-wal` and `-shm` files.
    inode: Inode,
    neighbours: [Option<Inode>; 2],
    /// Only the process that serves the file has it, and with it a clock. Others go by the mark in the file.
    served: Option<Arc<Served>>,
    /// The mark that the file has.
    mark: Mark,
    read_at: Instant,
}

impl File {
    /// Opens a file that exists, and changes nothing in one that is not ours.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, Error> {
        let file = Self::connect(path, timeout)?;
        file.checkpoint_on_close(true);
        Ok(file)
    }

    fn connect(path: &Path, timeout: Duration) -> Result<Self, Error> {
        if rusqlite::version_number() < LEAST_SQLITE {
            return Err(Error::invalid(format!(
                "this build has SQLite {}, which can lose commits",
                rusqlite::version()
            )));
        }
        let found = path.metadata().map_err(|error| missing(path, &error))?;
        // SQLite would delete its log.
        if found.is_file() && found.len() == 0 {
            return Err(empty(path));
        }
        // The neighbours are beside the target of a link.
        let path = &path.canonicalize().map_err(|error| missing(path, &error))?;
        let failed = |error| failure(path, &error);
        let connection = Connection::open_with_flags(
            path,
            OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
        )
        .map_err(failed)?;
        connection.busy_timeout(timeout).map_err(failed)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).map_err(failed)?;
        let number = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i32>(0));
        let is_ours = match number("application_id") {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => false,
            found => found.map_err(failed)? == APPLICATION_ID,
        };
        check_identity(path, is_ours, if is_ours { number("user_version").map_err(failed)? } else { 0 })?;
        connection.execute_batch(SETTINGS).map_err(failed)?;
        let mark = read_mark(&connection).map_err(failed)?;
        Ok(Self {
            connection,
            path: path.to_owned(),
            inode: (found.dev(), found.ino()),
            neighbours: neighbours(path),
            served: None,
            mark,
            read_at: Instant::now(),
        })
    }

    fn open_to_serve(served: &Arc<Served>) -> Result<Self, Error> {
        let path = &served.path;
        let failed = |error| failure(path, &error);
        served.check()?;
        served.check_access()?;
        served.check_repair(|| {
            let file = Self::connect(path, BUSY_TIMEOUT)?;
            match file.connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)) {
                Err(error) if is_damage(&error) => Ok(false),
                verdict => Ok(verdict.map_err(failed)? == "ok"),
            }
        })?;
        let file = Self::connect(path, BUSY_TIMEOUT)?;
        // A backup comes without a log.
        file.connection.pragma_update(None, "journal_mode", "WAL").map_err(failed)?;
        let mark = read_mark(&file.connection).map_err(failed)?;
        // The log may end in a commit whose flush has failed or never began. Linux doesn't try such pages again, and after a power cut
        // their gap would hide all later commits. A full disk must not keep the replays from being served.
        match file.checkpoint() {
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::DiskFull) => {
                return Err(failed(error));
            }
            _ => file.checkpoint_on_close(true),
        }
        served.memory().clock.get_or_insert_with(|| mark.confirmed(Machine::read()));
        Ok(Self { served: Some(Arc::clone(served)), neighbours: neighbours(path), mark, ..file })
    }

    /// Moves the log into the file, and returns whether no reader has kept it from that.
    fn checkpoint(&self) -> rusqlite::Result<bool> {
        self.connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| Ok(row.get::<_, i32>(0)? == 0))
    }

    fn checkpoint_on_close(&self, is_wanted: bool) {
        let _ = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, !is_wanted);
    }

    /// Fails unless the open files are those that a restart would find.
    fn check_place(&self) -> Result<(), Error> {
        let says = |kind, why: &str| Err(Error::new(kind, format!("{}: {why}", self.path.display())));
        let Some(served) = &self.served else {
            let is_same = inode(&self.path) == Some(self.inode) && neighbours(&self.path) == self.neighbours;
            return if is_same {
                Ok(())
            } else {
                says(ErrorKind::Unavailable, "it was replaced while it was open")
            };
        };
        served.check().inspect_err(|_| {
            // The log stays behind, so its records must go with the file.
            if served.has_moved() {
                let _ = self.checkpoint();
            }
        })?;
        if neighbours(&self.path) == self.neighbours {
            return Ok(());
        }
        // Only this connection still has the log. After a conflict, it stays open.
        let kind = if self.checkpoint() == Ok(true) { ErrorKind::Unavailable } else { ErrorKind::Conflict };
        says(kind, "its -wal or -shm file was deleted while it was open")
    }

    /// Runs `work` in a transaction that begins with this statement.
    fn transact<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Self) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        self.check_place().inspect_err(|_| self.checkpoint_on_close(false))?;
        let step = |own: &Self, sql| own.connection.prepare_cached(sql)?.execute([]);
        let done = step(self, begin)
            .and_then(|_| work(self))
            .and_then(|result| step(self, "COMMIT").map(|_| result));
        if !self.connection.is_autocommit() {
            let _ = step(self, "ROLLBACK");
        }
        if done.as_ref().is_err_and(is_damage) {
            self.checkpoint_on_close(false);
            self.served.iter().for_each(|served| served.note_damage());
        }
        done.map_err(|error| failure(&self.path, &error))
    }

    fn now(&mut self) -> rusqlite::Result<Mark> {
        match self.served.as_ref().and_then(|served| served.memory().clock.clone()) {
            Some(own) => Ok(own.advanced(Machine::read())),
            None => Ok(read_mark(&self.connection)?.confirmed(Machine::read())),
        }
    }

    fn read_time(&mut self) -> rusqlite::Result<Now> {
        self.read_at = Instant::now();
        let now = self.now()?;
        Ok(Now { store: timestamp(now.store), wall: timestamp(now.machine.wall).as_millis() })
    }

    /// Writes the time into the file if `is_stale` says so of the mark there. Only the process that serves it does.
    fn renew_mark(&mut self, is_stale: impl Fn(&Mark, &Mark) -> bool) -> rusqlite::Result<()> {
        let now = self.now()?;
        let Some(served) = self.served.as_ref().filter(|_| is_stale(&self.mark, &now)) else {
            return Ok(());
        };
        let Mark { store, machine: Machine { wall, boot, uptime } } = &now;
        let mut update =
            self.connection.prepare_cached("UPDATE clock SET store = ?, wall = ?, boot = ?, uptime = ?")?;
        update.execute((store, wall, boot, uptime))?;
        served.memory().clock = Some(now.clone());
        self.mark = now;
        Ok(())
    }

    fn read_row(&self, Wanted { key, bytes }: &Wanted<'_>) -> rusqlite::Result<Option<Row>> {
        let mut select = self.connection.prepare_cached(
            "SELECT version, expires, head, rowid, length(response), CASE WHEN length(response) <= ?2 THEN response END
            FROM records WHERE key = ?1",
        )?;
        let inline = if bytes.is_empty() { 0 } else { signed(INLINE_BYTES) };
        let read = |row: &rusqlite::Row<'_>| {
            let length = usize::try_from(row.get::<_, i64>(4)?).unwrap_or_default();
            let bytes = bytes.start.min(length)..bytes.end.min(length);
            let mut piece = vec![0; bytes.len()];
            match row.get_ref(5)?.as_blob_or_null()?.and_then(|whole| whole.get(bytes.clone())) {
                Some(inline) => piece.copy_from_slice(inline),
                None if bytes.is_empty() => {}
                None => self
                    .connection
                    .blob_open(MAIN_DB, c"records", c"response", row.get(3)?, true)?
                    .read_at_exact(&mut piece, bytes.start)?,
            }
            Ok(Row { version: row.get(0)?, expires: timestamp(row.get(1)?), head: row.get(2)?, piece })
        };
        select.query_row((&key.0, inline), read).optional()
    }

    fn swap_row(&self, swap: &Swap<'_>) -> rusqlite::Result<bool> {
        let Swap { key: Key(key), version, head, response, expected, .. } = swap;
        let (expires, open_since) =
            (signed(swap.expires.as_millis()), swap.open_since.map(|time| signed(time.as_millis())));
        let changed = if expected.is_some() {
            let update = "UPDATE records SET version = ?2, expires = ?3, open_since = ?4, head = ?5, response = coalesce(?6, response)
                WHERE key = ?1 AND version = ?7";
            self.connection
                .prepare_cached(update)?
                .execute(params![key, version, expires, open_since, head, response, expected])
        } else {
            let insert =
                "INSERT INTO records VALUES (?1, ?2, ?3, ?4, ?5, coalesce(?6, x'')) ON CONFLICT DO NOTHING";
            self.connection
                .prepare_cached(insert)?
                .execute(params![key, version, expires, open_since, head, response])
        };
        Ok(changed? == 1)
    }

    fn number(&self, query: &str) -> rusqlite::Result<u64> {
        let number: i64 = self.connection.prepare_cached(query)?.query_row([], |row| row.get(0))?;
        Ok(number.try_into().unwrap_or_default())
    }
}

impl Backend for File {
    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        self.transact("BEGIN", |own| {
            Ok((wanted.iter().map(|it| own.read_row(it)).collect::<Result<_, _>>()?, own.read_time()?))
        })
    }

    fn swap(&mut self, swaps: &[Swap<'_>], within: Duration) -> Result<Vec<bool>, Error> {
        let mut is_late = false;
        let won = self.transact("BEGIN IMMEDIATE", |own| {
            let won = swaps.iter().map(|swap| own.swap_row(swap)).collect::<Result<_, _>>()?;
            is_late = own.read_at.elapsed() > within;
            if is_late {
                return Err(rusqlite::Error::InvalidQuery);
            }
            own.renew_mark(|mark, now| now.store - mark.store >= MARK_LAG)?;
            Ok(won)
        });
        if is_late {
            Err(Error::new(
                ErrorKind::Conflict,
                format!("{}: a write has missed its deadline", self.path.display()),
            ))
        } else {
            won
        }
    }

    fn sweep(&mut self, now: Timestamp, most: usize) -> Result<usize, Error> {
        self.transact("BEGIN IMMEDIATE", |own| {
            // The record commands must be able to tell the time from the mark, also while nothing is written.
            own.renew_mark(|mark, now| now.store - mark.confirmed(now.machine.clone()).store >= MARK_LAG)?;
            let delete =
                "DELETE FROM records WHERE rowid IN (SELECT rowid FROM records WHERE expires <= ? LIMIT ?)";
            own.connection.prepare_cached(delete)?.execute((signed(now.as_millis()), signed(most)))
        })
    }

    fn page(&mut self, page: &Page<'_>) -> Result<(Vec<Listed>, Now), Error> {
        let (index, open) =
            if page.only_open { ("INDEXED BY open_records", "AND open_since IS NOT NULL") } else { ("", "") };
        let select = format!(
            "SELECT key, expires, head FROM records {index} WHERE key BETWEEN ?1 AND ?2 {open}
            ORDER BY key LIMIT ?3"
        );
        let [_, last] = page.range;
        self.transact("BEGIN", |own| {
            let now = own.read_time()?;
            let listed = |row: &rusqlite::Row<'_>| {
                Ok(Listed { key: Key(row.get(0)?), expires: timestamp(row.get(1)?), head: row.get(2)? })
            };
            let mut select = own.connection.prepare_cached(&select)?;
            let rows = select
                .query_map((page.start(), &last.0, signed(page.most)), listed)?
                .collect::<Result<_, _>>()?;
            Ok((rows, now))
        })
    }

    fn estimate_rows(&mut self) -> Result<u64, Error> {
        self.transact("BEGIN", |own| own.number("SELECT count(*) FROM records"))
    }

    fn lack_of_room(&mut self, limit: Option<u64>) -> Result<Option<String>, Error> {
        let [pages, unused, page_bytes] = self.transact("BEGIN", |own| {
            Ok([
                own.number("PRAGMA page_count")?,
                own.number("PRAGMA freelist_count")?,
                own.number("PRAGMA page_size")?,
            ])
        })?;
        let path = self.path.display();
        if let Some(limit) = limit.filter(|limit| pages.saturating_sub(unused) * page_bytes >= *limit) {
            return Ok(Some(format!(
                "{path} has reached its limit of {limit} bytes: raise --store-limit, or shorten record_ttl"
            )));
        }
        let free = rustix::fs::statvfs(&self.path).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        Ok(free
            .is_ok_and(|free| free < RESERVE)
            .then(|| format!("the disk of {path} has less than {} MiB free", RESERVE >> 20)))
    }
}

fn read_mark(connection: &Connection) -> rusqlite::Result<Mark> {
    let mark = |row: &rusqlite::Row<'_>| {
        Ok(Mark {
            store: row.get(0)?,
            machine: Machine { wall: row.get(1)?, boot: row.get(2)?, uptime: row.get(3)? },
        })
    };
    connection.prepare_cached("SELECT store, wall, boot, uptime FROM clock")?.query_row([], mark)
}

fn inode(path: &Path) -> Option<Inode> {
    path.metadata().ok().map(|found| (found.dev(), found.ino()))
}

fn neighbours(path: &Path) -> [Option<Inode>; 2] {
    ["-wal", "-shm"].map(|suffix| inode(&beside(path, suffix)))
}

/// The name of a file that belongs to the one at `path`.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
