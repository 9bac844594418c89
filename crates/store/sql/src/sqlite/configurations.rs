//! Remembers under which configurations the records of a file were written, since a store key
//! doesn't tell.
//!
//! The table is made at its first use.

use super::File;
use crate::backend::signed;
use crate::error::Error;

/// `expires` is the latest expiry among all records: as of when the configuration came into use,
/// or, once `is_replaced`, as of its replacement.
const TABLE: &str = "CREATE TABLE IF NOT EXISTS configurations (json TEXT NOT NULL, expires INTEGER NOT NULL, is_replaced INTEGER NOT NULL) STRICT";
const LATEST_EXPIRY: &str = "SELECT coalesce(max(expires), 0) FROM records";
const MAX_CONFIGURATIONS: i64 = 64;

/// The configurations that a file has noted, as JSON.
#[derive(Default)]
pub struct Configurations {
    /// The one that was last in use.
    pub last: Option<String>,
    /// Those whose records may still exist.
    pub with_records: Vec<String>,
}

impl File {
    /// Reads the noted configurations, and changes nothing.
    pub fn configurations(&mut self) -> Result<Configurations, Error> {
        self.transact("BEGIN", |file| {
            let now = signed(file.read_time()?.store.as_millis());
            let connection = &file.connection;
            let mut noted = Configurations::default();
            if !connection.table_exists(None, "configurations")? {
                return Ok(noted);
            }

            let latest: i64 = connection.query_row(LATEST_EXPIRY, [], |row| row.get(0))?;
            let mut select = connection.prepare(
                "SELECT json, is_replaced, iif(is_replaced, expires > ?1, expires <> ?2 AND ?2 > ?1) FROM configurations",
            )?;
            let mut rows = select.query((now, latest))?;
            while let Some(row) = rows.next()? {
                let json: String = row.get(0)?;
                let is_replaced: bool = row.get(1)?;
                let has_records: bool = row.get(2)?;

                if has_records {
                    noted.with_records.push(json.clone());
                }
                if !is_replaced {
                    noted.last = Some(json);
                }
            }
            Ok(noted)
        })
    }

    /// Notes that `json` is in use from now on. Returns the earlier configurations whose records
    /// may still exist, the latest first.
    pub fn follow_configuration(&mut self, json: &str) -> Result<Vec<String>, Error> {
        self.transact("BEGIN IMMEDIATE", |file| {
            let now = signed(file.read_time()?.store.as_millis());
            let connection = &file.connection;
            connection.execute(TABLE, [])?;
            let latest: i64 = connection.query_row(LATEST_EXPIRY, [], |row| row.get(0))?;

            // The outgoing configuration is dropped if it has written no record, which the
            // unchanged latest expiry shows. Otherwise it is marked as replaced.
            connection.execute("DELETE FROM configurations WHERE NOT is_replaced AND json <> ?1 AND expires = ?2", (json, latest))?;
            connection.execute(
                "UPDATE configurations SET is_replaced = true, expires = ?2 WHERE NOT is_replaced AND json <> ?1",
                (json, latest),
            )?;

            // The records of a file without this table are taken for those of its first
            // configuration.
            connection.execute(
                "INSERT INTO configurations SELECT ?1, iif(EXISTS (SELECT 1 FROM configurations), ?2, 0), false
                WHERE NOT EXISTS (SELECT 1 FROM configurations WHERE NOT is_replaced)",
                (json, latest),
            )?;

            connection.execute(
                "DELETE FROM configurations WHERE is_replaced
                AND (expires <= ?1 OR rowid NOT IN (SELECT rowid FROM configurations ORDER BY rowid DESC LIMIT ?2))",
                (now, MAX_CONFIGURATIONS),
            )?;

            let mut select = connection.prepare("SELECT json FROM configurations WHERE is_replaced ORDER BY rowid DESC")?;
            select.query_map([], |row| row.get(0))?.collect()
        })
    }
}
