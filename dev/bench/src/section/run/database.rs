//! The databases behind `run`: how to name and fill them, and measure their size.

use std::path::PathBuf;

use serde_json::Value;
use testkit::Postgres;
use testkit::scratch::Scratch;

use crate::Fallible;

pub enum Database {
    Sqlite(Scratch),
    /// A server of its own, so that its processor time belongs to one subject.
    Postgres(Postgres),
}

impl Database {
    /// The value of `--store`.
    pub fn address(&self) -> String {
        match self {
            Self::Sqlite(folder) => file(folder).display().to_string(),
            Self::Postgres(server) => server.url(),
        }
    }

    pub fn server(&self) -> Option<u32> {
        if let Self::Postgres(server) = self {
            server.pids().first().copied()
        } else {
            None
        }
    }

    /// Copies a completed record under random keys, until there are this many.
    pub fn fill(&self, records: u64) -> Fallible<()> {
        let missing = records
            .checked_sub(self.weigh()?.0)
            .ok_or("the database has too many records already")?;
        match self {
            Self::Sqlite(folder) => rusqlite::Connection::open(file(folder))?.execute_batch(&format!(
                "PRAGMA cache_size = -1000000;
                WITH RECURSIVE counted(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM counted WHERE n < {missing}),
                    one AS MATERIALIZED (SELECT * FROM records WHERE length(response) > 0 LIMIT 1)
                INSERT INTO records SELECT CAST(substr(key, 1, length(key) - 32) || randomblob(32) AS BLOB), version, expires, NULL, head, response
                FROM counted, one"
            ))?,
            Self::Postgres(server) => {
                server.sql(&format!(
                    "INSERT INTO idempotency_v1.records
                    SELECT substr(key, 1, length(key) - 32) || sha256(random()::text::bytea), version, expires, NULL, head, response
                    FROM generate_series(1, {missing}), (SELECT * FROM idempotency_v1.records WHERE length(response) > 0 LIMIT 1) one
                    ON CONFLICT DO NOTHING"
                ));
                server.sql("VACUUM ANALYZE");
                server.sql("CHECKPOINT");
            }
        }
        Ok(())
    }

    /// The number of records, and their bytes with all indexes.
    pub fn weigh(&self) -> Fallible<(u64, u64)> {
        match self {
            Self::Sqlite(folder) => {
                let query = "SELECT count(*), (SELECT page_count * page_size FROM pragma_page_count, pragma_page_size) FROM records";
                let read = |row: &rusqlite::Row<'_>| {
                    Ok((
                        row.get::<_, i64>(0)?.unsigned_abs(),
                        row.get::<_, i64>(1)?.unsigned_abs(),
                    ))
                };
                Ok(rusqlite::Connection::open(file(folder))?.query_row(query, [], read)?)
            }
            Self::Postgres(server) => {
                let row = server.sql("SELECT count(*), pg_total_relation_size('idempotency_v1.records') FROM idempotency_v1.records");
                let (records, bytes) = row.split_once('|').ok_or("expected two columns")?;
                Ok((records.parse()?, bytes.parse()?))
            }
        }
    }

    /// The bytes for a record in PostgreSQL: of its row, in the table, in the indexes, and in both
    /// once they are rewritten without gaps.
    pub fn parts(&self) -> Fallible<Value> {
        let Self::Postgres(server) = self else {
            return Ok(Value::Null);
        };
        let each = |size: &str| format!("{size}('idempotency_v1.records') / count(*)");
        let mut parts: Value = serde_json::from_str(&server.sql(&format!(
            "SELECT json_build_object('row', avg(pg_column_size(records))::int, 'table', {}, 'indexes', {},
                'vacuums', pg_stat_get_autovacuum_count('idempotency_v1.records'::regclass)) FROM idempotency_v1.records",
            each("pg_table_size"),
            each("pg_indexes_size")
        )))?;
        server.sql("VACUUM FULL idempotency_v1.records");
        let (records, size) = self.weigh()?;
        parts["rewritten"] = (size / records).into();
        Ok(parts)
    }
}

fn file(folder: &Scratch) -> PathBuf {
    folder.path().join("records.db")
}
