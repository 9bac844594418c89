//! The statements that read, swap, sweep and count the rows.

use std::ops::Range;
use std::time::Duration;

use idempotency::clock::Timestamp;
use idempotency::quota::fill::Fill;
use idempotency::record::row::Now;
use rusqlite::{MAIN_DB, OptionalExtension as _, params};

use super::{File, volume};
use crate::backend::{Backend, Listed, Page, Row, Swap, Wanted, signed, timestamp};
use crate::error::{Error, ErrorKind};
use crate::key::Key;

/// How far the time in the file may be behind.
const MAX_MARK_LAG_MS: i64 = 1000;
/// A longer response is read in pieces.
const MAX_INLINE_BYTES: usize = 4096;

impl Backend for File {
    fn read(&mut self, wanted: &[Wanted<'_>]) -> Result<(Vec<Option<Row>>, Now), Error> {
        self.transact("BEGIN", |file| {
            let rows = wanted
                .iter()
                .map(|wanted| file.read_row(wanted))
                .collect::<Result<_, _>>()?;
            let now = file.read_time()?;
            Ok((rows, now))
        })
    }

    fn swap(&mut self, swaps: &[Swap<'_>], within: Duration) -> Result<Vec<bool>, Error> {
        let mut is_late = false;
        let won = self.transact("BEGIN IMMEDIATE", |file| {
            let won = swaps
                .iter()
                .map(|swap| file.swap_row(swap))
                .collect::<Result<_, _>>()?;

            is_late = file.read_at.elapsed() > within;
            if is_late {
                // Any error rolls the transaction back.
                return Err(rusqlite::Error::InvalidQuery);
            }

            file.renew_mark(|mark, now| now.store - mark.store >= MAX_MARK_LAG_MS)?;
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

    fn sweep(&mut self, now: Timestamp, max_rows: usize) -> Result<usize, Error> {
        const DELETE: &str = "DELETE FROM records WHERE rowid IN (SELECT rowid FROM records WHERE expires <= ? LIMIT ?)";
        self.transact("BEGIN IMMEDIATE", |file| {
            // Other processes compute the time from the mark, the clock reading in the file. It is
            // rewritten if their result would lag too far, also while no record is written.
            file.renew_mark(|mark, now| {
                let from_mark = mark.advanced_by_both_clocks(now.machine.clone());
                now.store - from_mark.store >= MAX_MARK_LAG_MS
            })?;

            let mut delete = file.connection.prepare_cached(DELETE)?;
            delete.execute((signed(now.as_millis()), signed(max_rows)))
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

        self.transact("BEGIN", |file| {
            let now = file.read_time()?;
            let listed = |row: &rusqlite::Row<'_>| {
                Ok(Listed {
                    key: Key(row.get(0)?),
                    expires: timestamp(row.get(1)?),
                    head: row.get(2)?,
                })
            };
            let mut select = file.connection.prepare_cached(&select)?;
            let rows = select
                .query_map((page.start(), &last.0, signed(page.max_rows)), listed)?
                .collect::<Result<_, _>>()?;
            Ok((rows, now))
        })
    }

    fn estimate_rows(&mut self) -> Result<u64, Error> {
        self.transact("BEGIN", |file| {
            file.query_number("SELECT count(*) FROM records")
        })
    }

    fn fill(&mut self, limit: Option<u64>) -> Result<Fill, Error> {
        let size = self.size()?;
        let room_on_disk = volume::room(&self.path, size.unused_bytes);
        let disk_limit = room_on_disk.map(|room| size.used_bytes.saturating_add(room));

        Ok(Fill {
            used: size.used_bytes,
            limit: limit
                .into_iter()
                .chain(disk_limit)
                .min()
                .unwrap_or_default(),
        })
    }

    fn lack_of_room(&mut self, limit: Option<u64>) -> Result<Option<String>, Error> {
        let size = self.size()?;

        let path = self.path.display();
        if let Some(limit) = limit
            && size.used_bytes >= limit
        {
            return Ok(Some(format!(
                "{path} has reached its limit of {limit} bytes: raise --store-limit, or store_limit in the settings"
            )));
        }

        Ok(volume::lack_of_room(&self.path, size.unused_bytes))
    }

    fn risks(&mut self, _: Option<u64>) -> Result<Vec<String>, Error> {
        Ok(volume::risk_of_log(&self.path)
            .into_iter()
            .map(str::to_owned)
            .collect())
    }
}

struct FileSize {
    used_bytes: u64,
    /// The pages of deleted rows, which SQLite reuses.
    unused_bytes: u64,
}

impl File {
    fn size(&mut self) -> Result<FileSize, Error> {
        self.transact("BEGIN", |file| {
            let pages = file.query_number("PRAGMA page_count")?;
            let unused_pages = file.query_number("PRAGMA freelist_count")?;
            let page_bytes = file.query_number("PRAGMA page_size")?;

            Ok(FileSize {
                used_bytes: pages.saturating_sub(unused_pages) * page_bytes,
                unused_bytes: unused_pages * page_bytes,
            })
        })
    }

    /// Reads one row with the wanted bytes of its response. A short response comes with the query,
    /// and a longer one is read in place.
    fn read_row(&self, Wanted { key, bytes }: &Wanted<'_>) -> rusqlite::Result<Option<Row>> {
        let mut select = self.connection.prepare_cached(
            "SELECT version, expires, head, rowid, length(response), CASE WHEN length(response) <= ?2 THEN response END
            FROM records WHERE key = ?1",
        )?;
        let max_inline_bytes = if bytes.is_empty() {
            0
        } else {
            signed(MAX_INLINE_BYTES)
        };

        select
            .query_row((&key.0, max_inline_bytes), |row| {
                let piece = self.read_piece(row, bytes)?;
                Ok(Row {
                    version: row.get(0)?,
                    expires: timestamp(row.get(1)?),
                    head: row.get(2)?,
                    piece,
                })
            })
            .optional()
    }

    /// The `wanted` bytes that the response has, for a row that [`Self::read_row`] has selected.
    fn read_piece(
        &self,
        row: &rusqlite::Row<'_>,
        wanted: &Range<usize>,
    ) -> rusqlite::Result<Vec<u8>> {
        let length = usize::try_from(row.get::<_, i64>(4)?).unwrap_or_default();
        let bytes = wanted.start.min(length)..wanted.end.min(length);

        let inline = row.get_ref(5)?.as_blob_or_null()?;
        if let Some(piece) = inline.and_then(|whole| whole.get(bytes.clone())) {
            return Ok(piece.to_vec());
        }

        let mut piece = vec![0; bytes.len()];
        if !bytes.is_empty() {
            let rowid = row.get(3)?;
            let response =
                self.connection
                    .blob_open(MAIN_DB, c"records", c"response", rowid, true)?;
            response.read_at_exact(&mut piece, bytes.start)?;
        }
        Ok(piece)
    }

    /// Updates the row if it still has the expected version, or inserts it if none was expected and
    /// there is none. Returns whether it has written.
    fn swap_row(&self, swap: &Swap<'_>) -> rusqlite::Result<bool> {
        let Swap {
            key: Key(key),
            version,
            head,
            response,
            expected,
            ..
        } = swap;
        let expires = signed(swap.expires.as_millis());
        let open_since = swap.open_since.map(|time| signed(time.as_millis()));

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

    fn query_number(&self, query: &str) -> rusqlite::Result<u64> {
        let number: i64 = self
            .connection
            .prepare_cached(query)?
            .query_row([], |row| row.get(0))?;
        Ok(number.try_into().unwrap_or_default())
    }
}
