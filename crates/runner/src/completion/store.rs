//! Completes the member `store`.

use envoy_configuration::defaults::{RATE, RECORD_TTL, Size};
use idempotency::config::{ConfigError, camel_case};
use serde_json::{Value, json};

use super::{Object, get, invalid};

const LINK_CLUSTER: &str = "redis-link";
const SERVICE_CLUSTER: &str = "idempotency-store";
/// It leaves time for the TLS handshake with a remote Redis, or for a flush, which the filter's own default doesn't.
const TIMEOUT: &str = "1s";
/// The settings of `store.redis` that name a server, which is the job of `--store`.
const SERVER_SETTINGS: [&str; 5] = ["url", "urls", "sentinel", "password_env", "gateway"];
/// About what a record takes in a database besides its response, with its index entries.
const ROW_BYTES: u64 = 330;
/// The ranges of `max_records` and `max_bytes`.
const RECORDS: (u64, u64) = (1, 1 << 24);
const BYTES: (u64, u64) = (1 << 20, 64 << 30);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum ProvidedStore {
    /// The file's, or a default one in memory.
    #[default]
    None,
    Redis,
    RedisCluster,
    /// SQLite or PostgreSQL, behind the runner's own store service.
    Database {
        size_limit: Option<u64>,
    },
}

pub fn complete_store(top: &mut Object, provided: ProvidedStore) -> Result<(), ConfigError> {
    let written = top.get("store").and_then(|store| store.get("redis")).and_then(Value::as_object);
    let mut settings = written.cloned().unwrap_or_default();
    if let Some(name) = SERVER_SETTINGS.iter().find(|name| get(&settings, name).is_some()) {
        let why = "not for `run`: remove it, and name the server with --redis URL";
        return Err(invalid(&format!("store.redis.{name}"), why));
    }
    match provided {
        ProvidedStore::None if written.is_some() => {
            return Err(invalid("store", "it is Redis: add --redis URL"));
        }
        ProvidedStore::None => {
            let size = Size::sustaining(RATE, RECORD_TTL);
            top.entry("store").or_insert_with(|| json!({ "shared_data": size }));
            return Ok(());
        }
        ProvidedStore::Redis | ProvidedStore::RedisCluster => {
            settings.insert("cluster".to_owned(), json!(LINK_CLUSTER));
            if provided == ProvidedStore::RedisCluster {
                settings.entry("streams").or_insert(json!(16));
            }
        }
        ProvidedStore::Database { size_limit } => {
            settings.insert("cluster".to_owned(), json!(SERVICE_CLUSTER));
            settings.insert("service".to_owned(), json!({}));
            size_limit.into_iter().for_each(|limit| add_quotas(&mut settings, limit));
        }
    }
    settings.entry("format").or_insert(json!("compact"));
    top.insert("store".to_owned(), json!({ "redis": settings }));
    Ok(())
}

/// Without quotas, one caller could fill the database for all. Rows get half of the limit, and responses the other.
fn add_quotas(settings: &mut Object, size_limit: u64) {
    let half = size_limit / 2;
    for (name, amount, (least, most)) in
        [("max_records", half / ROW_BYTES, RECORDS), ("max_bytes", half, BYTES)]
    {
        if !settings.contains_key(&camel_case(name)) {
            settings.entry(name).or_insert(json!(amount.clamp(least, most)));
        }
    }
}

pub fn with_timeout(mut top: Object) -> Object {
    if let Some(Value::Object(redis)) = top.get_mut("store").and_then(|store| store.get_mut("redis")) {
        redis.entry("timeout").or_insert(json!(TIMEOUT));
    }
    top
}
