//! The records in an SQLite file, with a write-ahead log that is flushed at each commit.

mod clock;
mod ownership;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use idempotency::clock::Timestamp;
use idempotency::record::row::Now;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, OptionalExtension as _, params};

use self::clock::{Machine, Mark};
pub use self::ownership::Ownership;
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

pub struct File {
    connection: Connection,
    path: PathBuf,
    /// The device and the inode that the path had.
    identity: (u64, u64),
    /// The clock of the process that serves the file. Others go by the mark in it.
    own_clock: Option<Arc<Mutex<Option<Mark>>>>,
    /// The mark that the file has.
    mark: Mark,
    read_at: Instant,
}

impl File {
    /// Opens a file that exists, and changes nothing in one that is not ours.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, Error> {
        if rusqlite::version_number() < LEAST_SQLITE {
            return Err(Error::invalid(format!(
                "this build has SQLite {}, which can lose commits",
                rusqlite::version()
            )));
        }
        let identity = identity(path)?;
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
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).map_err(failed)?;
        connection.execute_batch(SETTINGS).map_err(failed)?;
        let mark = read_mark(&connection).map_err(failed)?;
        Ok(Self {
            connection,
            path: path.to_owned(),
            identity,
            own_clock: None,
            mark,
            read_at: Instant::now(),
        })
    }

    fn open_to_serve(path: &Path, clock: Arc<Mutex<Option<Mark>>>) -> Result<Self, Error> {
        let file = Self::open(path, BUSY_TIMEOUT)?;
        if file.connection.is_readonly(MAIN_DB).unwrap_or(true) {
            return Err(Error::unavailable(format!("{}: it is read-only", path.display())));
        }
        // The same file goes on with its time. Another one that was put in its place has its own.
        let mut own = clock.lock().unwrap_or_else(PoisonError::into_inner);
        if own.as_ref() != Some(&file.mark) {
            *own = Some(file.mark.confirmed(Machine::read()));
        }
        drop(own);
        Ok(Self { own_clock: Some(clock), ..file })
    }

    /// Runs `work` in a transaction that begins with this statement. A file that was deleted or replaced would take writes that no
    /// restart finds.
    fn transact<T>(
        &mut self,
        begin: &str,
        work: impl FnOnce(&mut Self) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        if identity(&self.path)? != self.identity {
            return Err(Error::unavailable(format!(
                "{}: it was replaced while it was open",
                self.path.display()
            )));
        }
        let step = |own: &Self, sql| own.connection.prepare_cached(sql)?.execute([]);
        let done = step(self, begin)
            .and_then(|_| work(self))
            .and_then(|result| step(self, "COMMIT").map(|_| result));
        if !self.connection.is_autocommit() {
            let _ = step(self, "ROLLBACK");
        }
        done.map_err(|error| failure(&self.path, &error))
    }

    fn now(&mut self) -> rusqlite::Result<Mark> {
        let own = self
            .own_clock
            .as_ref()
            .and_then(|clock| clock.lock().unwrap_or_else(PoisonError::into_inner).clone());
        match own {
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
        let Some(clock) = self.own_clock.as_ref().filter(|_| is_stale(&self.mark, &now)) else {
            return Ok(());
        };
        let Mark { store, machine: Machine { wall, boot, uptime } } = &now;
        let mut update =
            self.connection.prepare_cached("UPDATE clock SET store = ?, wall = ?, boot = ?, uptime = ?")?;
        update.execute((store, wall, boot, uptime))?;
        *clock.lock().unwrap_or_else(PoisonError::into_inner) = Some(now.clone());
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

fn identity(path: &Path) -> Result<(u64, u64), Error> {
    path.metadata().map(|found| (found.dev(), found.ino())).map_err(|error| missing(path, &error))
}

fn missing(path: &Path, error: &std::io::Error) -> Error {
    let advice = if error.kind() == std::io::ErrorKind::NotFound {
        ": check the path. Only the start of `idempotency run` creates a store"
    } else {
        ""
    };
    Error::invalid(format!("{}: {}{advice}", path.display(), error.kind()))
}

fn check_identity(path: &Path, is_ours: bool, version: i32) -> Result<(), Error> {
    let why = match version {
        SCHEMA_VERSION if is_ours => return Ok(()),
        2.. if is_ours => "a newer version of idempotency has written it: use that version",
        _ => "it is no store of idempotency, or its beginning is damaged: name another file, or restore it",
    };
    Err(Error::invalid(format!("{}: {why}. Nothing was changed", path.display())))
}

fn failure(path: &Path, error: &rusqlite::Error) -> Error {
    let is = |code| error.sqlite_error_code() == Some(code);
    let (kind, why) = if is(ErrorCode::DatabaseBusy) {
        (ErrorKind::Conflict, "another program has locked it".to_owned())
    } else if is(ErrorCode::DiskFull) {
        (ErrorKind::Full, "its disk is full".to_owned())
    } else if is(ErrorCode::DatabaseCorrupt) || is(ErrorCode::NotADatabase) {
        (ErrorKind::Unavailable, "it is damaged: see docs/stores.md".to_owned())
    } else {
        (ErrorKind::Unavailable, error.to_string())
    };
    Error::new(kind, format!("{}: {why}", path.display()))
}

/// The name of a file that belongs to the one at `path`.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
