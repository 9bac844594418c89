//! The settings of the stores.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::config::reader::field::{Field, Object};
use crate::config::reader::json::Json;
use crate::config::reader::problem::Problems;
use crate::config::reader::table::{Group, read_group, refuse_absent};
use crate::config::reader::text::Text;
use crate::config::reader::value::{
    Items, Members, Setting, Span, Value, ValueKind, description, list, one_of, read_word,
};

/// The default of `store.redis.key_prefix`, for commands that are given no configuration.
pub const DEFAULT_KEY_PREFIX: &str = "idem:";
/// Each of two attempts gets half of this, and may wait for the previous commit before its own.
pub const SQL_STORE_TIMEOUT: Duration = Duration::from_secs(4);

words! {
    /// What happens to a new key when the table is full.
    pub enum WhenFull {
        /// The request is refused: 503 `store-full`.
        Reject = "reject",
        /// An old completed record makes room; a running, failed or abandoned one never does.
        EvictCompleted = "evict_completed",
    }

    /// How new records are written. Both formats are always read. A running installation changes it
    /// in [two steps](operate/upgrade.md#change-the-record-format).
    pub enum RecordFormat {
        /// A Redis hash.
        Hash = "hash",
        /// A Redis string with a compressed response, in less memory.
        Compact = "compact",
    }

    /// The protocol of the gateway.
    pub enum Dialect {
        /// Webdis with `.raw`; one callout carries one operation.
        Webdis = "webdis",
        /// The REST API of Upstash with `Upstash-Response-Format: resp2`.
        UpstashResp2 = "upstash_resp2",
        /// The same with `Upstash-Encoding: base64`.
        UpstashBase64 = "upstash_base64",
    }
}

const URLS: Items<String> = list(
    Text::Printable(1, 512),
    1,
    "a list of addresses such as [\"redis://10.0.0.1:6379\"]",
);

/// The size of a table in shared data.
const TABLE_BYTES: RangeInclusive<u64> = 1024 * 1024..=64 * 1024 * 1024 * 1024;
/// The quotas of a store outside Envoy, which only count. They allow about 30,000 new keys per
/// second for a day.
pub const QUOTA_RECORDS: RangeInclusive<u64> = 1..=4_000_000_000;
pub const QUOTA_BYTES: RangeInclusive<u64> = 1 << 20..=64 << 40;

settings! {
    /// Where records are stored, see [Store](#store).
    StoreSettings: One "an object with exactly one of: shared_data, redis, such as {\"shared_data\": {}}" {
        shared_data: SharedDataSettings;
        redis: RedisSettings;
    }
}

settings! {
    /// Records are in the memory of this Envoy process: its workers share them, and a restart
    /// deletes them.
    SharedDataSettings: Any "an object with any of: namespace, max_records, max_bytes, when_full" {
        /// The name of the table. Filters with the same `vm_id` share a table if they give it the
        /// same name. By default, filters with the same `vm_id`, `name` and `root_id` share a
        /// table, so set different names here if their rules differ.
        namespace: String [Text::Name];
        /// The table holds at least this many records.
        max_records: u32 [1..=16_777_216] = 131072;
        /// The size of all records together, in bytes. 320 × `max_records` of it is set aside for
        /// the records, and the rest holds their responses.
        max_bytes: u64 [TABLE_BYTES] = 134217728;
        when_full: WhenFull = "reject";
    }
}

settings! {
    /// Records are in Redis, and all Envoys share them.
    RedisSettings: Any "an object such as {\"cluster\": \"redis-link\"}" {
        /// The Envoy cluster that leads to the Redis listener or to the `service`; not that of
        /// Redis itself. It is required, unless there is a `url`.
        cluster: String [Text::Cluster];
        /// The address of Redis, such as `"rediss://user@redis.example.com:6379/0"`. Only the
        /// [native module](reference/native.md) has a Redis client of its own, and takes this in
        /// place of `cluster`.
        url: String [Text::Printable(1, 512)];
        /// In place of `url`: the addresses of some nodes of a Redis Cluster, which know the
        /// others, or of Sentinels.
        urls: Vec<String> [URLS];
        /// The primary's name in Sentinel. If it is set, `urls` lists the Sentinels.
        sentinel: String [Text::Name];
        /// The environment variable of Envoy that holds the password for `url`.
        password_env: String [Text::Name];
        /// With `url` or `urls`: a claim or a result counts only when this many replicas have it.
        /// It must cover every replica that can be promoted.
        min_replicas: u32 [0..=64] = 0;
        /// How long a command and its retry may take. While the store answers others, a request
        /// waits for its turn for up to 8 times as long. After that, `on_store_error` decides. For
        /// SQLite and PostgreSQL, the command and the chart [choose 4
        /// seconds](deploy/sql.md#slow-commits), with which that wait is 8 seconds. The
        /// `lock_ttl` of every rule must be at least 4 times as long, and the `wait_timeout` of a
        /// rule that waits at least as long.
        timeout: Duration [Span("10ms", "30s", "250ms")] = "250ms";
        /// The prefix of every key in Redis.
        key_prefix: String [Text::KeyPrefix] = "idem:";
        format: RecordFormat = "hash";
        /// How many records this Envoy may have in Redis at the same time. If it is set, no caller
        /// can take all of these records: one that has too many gets 429 `over-share`, and the
        /// others are served. Size Redis for this many records per Envoy.
        max_records: u32 [QUOTA_RECORDS];
        /// How many bytes of responses this Envoy may have in Redis at the same time. If it is set,
        /// no caller can take all of them. A response over its caller's share reaches the client,
        /// but its retries get 409 `response-not-kept`.
        max_bytes: u64 [QUOTA_BYTES];
        /// How many streams one worker keeps open to Redis. Each carries the operations of a part
        /// of the slots, so that a shard that hangs delays its own part only: 1 for one server, 16
        /// for a Redis Cluster. Gateways have none.
        streams: u32 [1..=16] = 1;
        gateway: GatewaySettings;
        service: ServiceSettings;
    }
}

settings! {
    /// `cluster` is an ordinary HTTP/2 cluster that leads to the [store
    /// service](deploy/store-service.md), and not to the Redis listener.
    ServiceSettings: Any "an object such as {}" {
        /// The host name in requests to the service.
        authority: String [Text::Authority] = "idempotency-store";
        /// The environment variable of the VM (`vm_config.environment_variables`) that holds the
        /// service's token.
        token_env: String [Text::Name];
    }
}

settings! {
    /// `cluster` leads to an HTTP gateway in front of Redis, and not to the Redis listener, see
    /// [HTTP gateways](deploy/redis.md#http-gateways).
    GatewaySettings: Any "an object such as {\"dialect\": \"webdis\"}" {
        dialect: Dialect = required;
        /// The host name in requests to the gateway.
        authority: String [Text::Authority] = "redis";
        /// The environment variable of the VM (`vm_config.environment_variables`) that holds the
        /// bearer token. `webdis` has none by default.
        token_env: String [Text::Name] = "UPSTASH_REDIS_REST_TOKEN";
    }
}
