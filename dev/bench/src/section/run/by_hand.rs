//! The usual hand-written store: a statement and a commit for the claim, and the same for the
//! result.

use std::path::Path;
use std::time::{Duration, Instant};

use testkit::all_at_once;
use tokio_postgres::{Client, NoTls, Statement};

use crate::{Fallible, RUNTIME, wait};

const TABLE: &str = "CREATE TABLE keys (key bytea PRIMARY KEY, fingerprint bytea NOT NULL, expires bigint NOT NULL, response bytea);
    CREATE INDEX keys_by_expiry ON keys (expires)";
const CLAIM: &str = "INSERT INTO keys VALUES ($1, $2, $3, NULL) ON CONFLICT DO NOTHING";
const COMPLETE: &str = "UPDATE keys SET response = $1, expires = $2 WHERE key = $3";
/// A usual pool for 64 clients.
const POOL: usize = 16;
/// The body of 209 bytes, and its headers.
pub const RESPONSE_BYTES: usize = 300;
pub const DAY: i64 = 86_400_000;

pub enum ByHand {
    Sqlite(rusqlite::Connection),
    Postgres(Vec<(Client, [Statement; 2])>),
}

impl ByHand {
    pub fn sqlite(path: &Path) -> Fallible<Self> {
        let connection = rusqlite::Connection::open(path)?;
        connection.execute_batch(&format!(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {TABLE}"
        ))?;
        Ok(Self::Sqlite(connection))
    }

    pub fn postgres(url: &str) -> Fallible<Self> {
        testkit::postgres::sql(url, TABLE);
        let connect = |_| {
            wait(async {
                let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
                RUNTIME.spawn(connection);
                let statements = [
                    client.prepare(CLAIM).await?,
                    client.prepare(COMPLETE).await?,
                ];
                Ok((client, statements))
            })
        };
        (0..POOL)
            .map(connect)
            .collect::<Fallible<_>>()
            .map(Self::Postgres)
    }

    /// Returns the number of executions that it has recorded.
    pub fn run(&self, time: Duration) -> Fallible<u64> {
        let end = Instant::now() + time;
        let records =
            move || std::iter::repeat_with(record).take_while(move |_| Instant::now() < end);
        match self {
            Self::Sqlite(connection) => records()
                .map(|(key, response, now)| {
                    connection
                        .prepare_cached(CLAIM)?
                        .execute((&key, &key, now))?;
                    Ok(connection
                        .prepare_cached(COMPLETE)?
                        .execute((&response, now + DAY, &key))? as u64)
                })
                .sum(),
            Self::Postgres(pool) => {
                let each = pool
                    .iter()
                    .map(async |(client, [claim, complete])| -> Fallible<u64> {
                        let mut count = 0;
                        for (key, response, now) in records() {
                            client.execute(claim, &[&key, &key, &now]).await?;
                            count += client
                                .execute(complete, &[&response, &(now + DAY), &key])
                                .await?;
                        }
                        Ok(count)
                    });
                wait(all_at_once(each)).into_iter().sum()
            }
        }
    }
}

/// A key, a response and the time.
fn record() -> (Vec<u8>, Vec<u8>, i64) {
    let bytes = |length| {
        std::iter::repeat_with(|| fastrand::u8(..))
            .take(length)
            .collect()
    };
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .as_millis();
    (
        bytes(32),
        bytes(RESPONSE_BYTES),
        now.try_into().unwrap_or_default(),
    )
}
