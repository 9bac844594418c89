//! The statements that read, swap, sweep and count the rows.

use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::record::row::Now;
use rusqlite::{MAIN_DB, OptionalExtension as _, params};

use super::{File, volume};
use crate::backend::{Backend, Listed, Page, Row, Swap, Wanted, signed, timestamp};
use crate::error::{Error, ErrorKind};
use crate::key::Key;

/// How far the time in the file may be behind, in milliseconds.
const MARK_LAG: i64 = 1000;
/// A longer response is read in pieces.
const INLINE_BYTES: usize = 4096;

impl Backend for File {
    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        self.transact("BEGIN", |own| {
            Ok((
                wanted
                    .iter()
                    .map(|it| own.read_row(it))
                    .collect::<Result<_, _>>()?,
                own.read_time()?,
            ))
        })
    }

    fn swap(&mut self, swaps: &[Swap<'_>], within: Duration) -> Result<Vec<bool>, Error> {
        let mut is_late = false;
        let won = self.transact("BEGIN IMMEDIATE", |own| {
            let won = swaps
                .iter()
                .map(|swap| own.swap_row(swap))
                .collect::<Result<_, _>>()?;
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
        let (index, open) = if page.only_open {
            ("INDEXED BY open_records", "AND open_since IS NOT NULL")
        } else {
            ("", "")
        };
        let select = format!(
            "SELECT key, expires, head FROM records {index} WHERE key BETWEEN ?1 AND ?2 {open}
            ORDER BY key LIMIT ?3"
        );
        let [_, last] = page.range;
        self.transact("BEGIN", |own| {
            let now = own.read_time()?;
            let listed = |row: &rusqlite::Row<'_>| {
                Ok(Listed {
                    key: Key(row.get(0)?),
                    expires: timestamp(row.get(1)?),
                    head: row.get(2)?,
                })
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
        if let Some(limit) =
            limit.filter(|limit| pages.saturating_sub(unused) * page_bytes >= *limit)
        {
            return Ok(Some(format!(
                "{path} has reached its limit of {limit} bytes: raise --store-limit, or shorten record_ttl"
            )));
        }
        Ok(volume::lack_of_room(&self.path, unused * page_bytes))
    }

    fn risks(&mut self, _: Option<u64>) -> Result<Vec<String>, Error> {
        Ok(volume::risk_of_log(&self.path)
            .into_iter()
            .map(str::to_owned)
            .collect())
    }
}

impl File {
    fn read_row(&self, Wanted { key, bytes }: &Wanted<'_>) -> rusqlite::Result<Option<Row>> {
        let mut select = self.connection.prepare_cached(
            "SELECT version, expires, head, rowid, length(response), CASE WHEN length(response) <= ?2 THEN response END
            FROM records WHERE key = ?1",
        )?;
        let inline = if bytes.is_empty() {
            0
        } else {
            signed(INLINE_BYTES)
        };
        let read = |row: &rusqlite::Row<'_>| {
            let length = usize::try_from(row.get::<_, i64>(4)?).unwrap_or_default();
            let bytes = bytes.start.min(length)..bytes.end.min(length);
            let mut piece = vec![0; bytes.len()];
            match row
                .get_ref(5)?
                .as_blob_or_null()?
                .and_then(|whole| whole.get(bytes.clone()))
            {
                Some(inline) => piece.copy_from_slice(inline),
                None if bytes.is_empty() => {}
                None => self
                    .connection
                    .blob_open(MAIN_DB, c"records", c"response", row.get(3)?, true)?
                    .read_at_exact(&mut piece, bytes.start)?,
            }
            Ok(Row {
                version: row.get(0)?,
                expires: timestamp(row.get(1)?),
                head: row.get(2)?,
                piece,
            })
        };
        select.query_row((&key.0, inline), read).optional()
    }

    fn swap_row(&self, swap: &Swap<'_>) -> rusqlite::Result<bool> {
        let Swap {
            key: Key(key),
            version,
            head,
            response,
            expected,
            ..
        } = swap;
        let (expires, open_since) = (
            signed(swap.expires.as_millis()),
            swap.open_since.map(|time| signed(time.as_millis())),
        );
        let changed = if expected.is_some() {
            let update = "UPDATE records SET version = ?2, expires = ?3, open_since = ?4, head = ?5, response = coalesce(?6, response)
                WHERE key = ?1 AND version = ?7";
            self.connection.prepare_cached(update)?.execute(params![
                key, version, expires, open_since, head, response, expected
            ])
        } else {
            let insert = "INSERT INTO records VALUES (?1, ?2, ?3, ?4, ?5, coalesce(?6, x'')) ON CONFLICT (key) DO NOTHING";
            self.connection
                .prepare_cached(insert)?
                .execute(params![key, version, expires, open_since, head, response])
        };
        Ok(changed? == 1)
    }

    fn number(&self, query: &str) -> rusqlite::Result<u64> {
        let number: i64 = self
            .connection
            .prepare_cached(query)?
            .query_row([], |row| row.get(0))?;
        Ok(number.try_into().unwrap_or_default())
    }
}
