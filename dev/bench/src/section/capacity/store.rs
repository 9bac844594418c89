//! Starts a durable store, seeds it with records that expire at a steady rate, and reads its size.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use testkit::record::PREFIX;
use testkit::{Postgres, RedisServer, START_PATIENCE, unique_key, wait_until};

use super::plan::Plan;
use crate::Fallible;
use crate::section::redis::used_memory;

const TABLE: &str = "idempotency_v1.records";
/// Twice what the manual plans for a record in Redis.
const REDIS_BYTES_PER_RECORD: u64 = 1_600;
const COPIES_PER_SCRIPT: usize = 2_000;

pub enum Store {
    Postgres(Postgres),
    Redis(RedisServer),
}

pub struct Size {
    pub records: u64,
    /// PostgreSQL's table with its indexes and free space, or the memory that Redis uses.
    bytes: u64,
}

impl Store {
    /// Starts PostgreSQL with its defaults, or Redis as docs/deploy/redis.md advises.
    pub fn start(name: &str, plan: &Plan) -> Fallible<Self> {
        match name {
            "postgres" => Ok(Self::Postgres(Postgres::start())),
            "redis" => {
                let max_memory = (plan.records * REDIS_BYTES_PER_RECORD).max(3 << 30);
                let arguments = format!(
                    "--maxmemory {max_memory} --maxmemory-policy noeviction --appendonly yes --appendfsync always"
                );
                let arguments: Vec<_> = arguments.split(' ').collect();
                Ok(Self::Redis(RedisServer::start_with(&arguments)))
            }
            _ => Err("CAPACITY_STORES: expected postgres or redis".into()),
        }
    }

    pub fn url(&self) -> String {
        match self {
            Self::Postgres(server) => server.url(),
            Self::Redis(server) => server.url(),
        }
    }

    /// Runs `seed` without the primary key or the append-only file, which are faster to build
    /// afterwards. Nothing else may use the store meanwhile.
    pub fn bulk_load(&self, seed: impl FnOnce()) {
        match self {
            Self::Postgres(server) => {
                server.sql(&format!("ALTER TABLE {TABLE} DROP CONSTRAINT records_pkey"));
                seed();
                server.sql(&format!(
                    "SET maintenance_work_mem = '1GB'; ALTER TABLE {TABLE} ADD PRIMARY KEY (key)"
                ));
            }
            Self::Redis(server) => {
                server.command(&["CONFIG", "SET", "appendonly", "no"]);
                seed();
                server.command(&["CONFIG", "SET", "appendonly", "yes"]);
            }
        }
        self.finish_maintenance();
    }

    /// Adds `count` copies of a completed record. After `first_ttl`, `rate` of them expire in each
    /// second.
    pub fn seed(&self, count: u64, first_ttl: Duration, rate: u32) {
        let first_expiry = (UNIX_EPOCH.elapsed().unwrap_or_default() + first_ttl).as_millis();
        let expiry = format!("{first_expiry} + number * 1000 / {rate}");
        match self {
            Self::Postgres(server) => copy_rows(server, count, &expiry),
            Self::Redis(server) => copy_keys(server, count, &expiry),
        }
    }

    /// Completes the background work that seeding causes, which is no part of the load.
    pub fn finish_maintenance(&self) {
        match self {
            Self::Postgres(server) => {
                server.sql(&format!("VACUUM ANALYZE {TABLE}"));
                server.sql("CHECKPOINT");
            }
            Self::Redis(server) => {
                wait_until(START_PATIENCE, "Redis has rewritten its file", || {
                    let is_idle = ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
                        .iter()
                        .all(|field| {
                            server.info_field("persistence", field).as_deref() == Some("0")
                        });
                    is_idle.then_some(())
                })
            }
        }
    }

    pub fn size(&self) -> Fallible<Size> {
        let (records, bytes) = match self {
            Self::Postgres(server) => (
                server.sql(&format!("SELECT count(*) FROM {TABLE}")),
                server
                    .sql(&format!("SELECT pg_total_relation_size('{TABLE}')"))
                    .parse()?,
            ),
            Self::Redis(server) => (server.command(&["DBSIZE"]), used_memory(server)?),
        };
        Ok(Size {
            records: records.parse()?,
            bytes,
        })
    }
}

impl Size {
    pub fn to_json(&self) -> Value {
        json!({
            "records": self.records,
            "bytes": self.bytes,
            "bytes_per_record": self.bytes.checked_div(self.records),
        })
    }
}

/// `expiry` is an expression of the copy's `number`.
fn copy_rows(server: &Postgres, count: u64, expiry: &str) {
    let salt = unique_key();
    server.sql(&format!(
        "WITH original AS MATERIALIZED (SELECT * FROM {TABLE} WHERE length(response) > 0 LIMIT 1)
        INSERT INTO {TABLE}
        SELECT '{PREFIX}'::bytea || sha256('{salt}'::bytea || int8send(number)), version, {expiry}, NULL, head, response
        FROM original, generate_series(1, {count}::bigint) AS number"
    ));
}

/// Does for Redis what `copy_rows` does for PostgreSQL.
fn copy_keys(server: &RedisServer, count: u64, expiry: &str) {
    // Redis also has keys that are no records.
    let original = wait_until(START_PATIENCE, "a record in Redis", || {
        Some(server.command(&["RANDOMKEY"])).filter(|key| key.len() == PREFIX.len() + 64)
    });
    let salt = unique_key();
    let script = format!(
        "for number = tonumber(ARGV[1]), math.min(ARGV[1] + {COPIES_PER_SCRIPT}, {count}) - 1 do
            local hash = redis.sha1hex('{salt}' .. number)
            local key = '{PREFIX}' .. hash .. string.sub(hash, 1, 24)
            redis.call('COPY', KEYS[1], key)
            redis.call('PEXPIREAT', key, math.floor({expiry}))
        end"
    );

    for first in (0..count).step_by(COPIES_PER_SCRIPT) {
        server.command(&["EVAL", &script, "1", &original, &first.to_string()]);
    }
}
