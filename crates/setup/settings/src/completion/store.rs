//! Completes the field `store`.

use std::ops::RangeInclusive;
use std::time::Duration;

use envoy_templates::defaults::{RATE, RECORD_TTL, Size};
use envoy_yaml::Plugin;
use idempotency::config::{
    Config, ConfigError, ConfigWarning, QUOTA_BYTES, QUOTA_RECORDS, SQL_STORE_TIMEOUT, StoreConfig,
    camel_case, longest_store_timeout, shown, sql_store_timeout,
};
use serde_json::{Value, json};

use super::{Object, get};
use crate::invalid_option::invalid;
use crate::store::Store;

const LINK_CLUSTER: &str = "redis-link";
const SERVICE_CLUSTER: &str = "idempotency-store";
/// It leaves time for the TLS handshake with a remote Redis, which the filter's own default
/// doesn't.
const REDIS_TIMEOUT: Duration = Duration::from_secs(1);
/// The settings of `store.redis` that name a server, which is the job of `--store`.
const SERVER_SETTINGS: [&str; 5] = ["url", "urls", "sentinel", "password_env", "gateway"];
/// About what a record takes in a database besides its response, with its index entries.
const ROW_BYTES: u64 = 330;
const PAGE_BYTES: u64 = 4096;

/// The variable with the token that filters send to `serve-store`.
pub const SERVICE_TOKEN: &str = "IDEMPOTENCY_STORE_TOKEN";

/// What a filter needs to call `serve-store`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceAccess {
    Open,
    WithToken,
}

/// Fills in the configuration's `store` for the store that the options name. Without one, the
/// default is Envoy's memory. A database also goes under `store.redis`, since the filter reaches it
/// through the store service. Fails if the file names a server itself.
pub fn complete_store(
    top: &mut Object,
    store: &Store,
    service: Option<ServiceAccess>,
) -> Result<(), ConfigError> {
    let written = top
        .get("store")
        .and_then(|store| store.get("redis"))
        .and_then(Value::as_object);
    let mut settings = written.cloned().unwrap_or_default();

    if let Some(name) = server_setting(|name| get(&settings, name).is_some()) {
        let why = "not for `run`: remove it, and name the server with --redis URL";
        return Err(invalid(&format!("store.redis.{name}"), why));
    }

    match store {
        Store::Unnamed if settings.contains_key("service") => {
            let why = format!(
                "it is Redis: add --redis URL. For `envoy-snippet --store-service`, add `cluster: idempotency-store` \
                 under store.redis instead, and `execute_cluster: idempotency-execute` at the top level if a rule \
                 is detached. With PostgreSQL, add `timeout: {}` under store.redis. Also remove the section `run`, if \
                 the file has one",
                shown(SQL_STORE_TIMEOUT)
            );
            return Err(invalid("store", why));
        }
        Store::Unnamed if written.is_some() => {
            return Err(invalid("store", "it is Redis: add --redis URL"));
        }
        Store::Unnamed => {
            let size = Size::sustaining(RATE, RECORD_TTL);
            top.entry("store")
                .or_insert_with(|| json!({ "shared_data": size }));
            return Ok(());
        }
        Store::Redis(_) if service.is_some() => lead_to_service(&mut settings, service),
        Store::Redis(redis) => {
            settings.insert("cluster".to_owned(), json!(LINK_CLUSTER));
            if redis.is_cluster {
                settings.entry("streams").or_insert(json!(16));
            }
        }
        Store::Database(database) => {
            lead_to_service(&mut settings, service);
            if let Some(limit) = database.size_limit {
                add_quotas(&mut settings, limit);
            }
        }
    }

    settings.entry("format").or_insert(json!("compact"));
    top.insert("store".to_owned(), json!({ "redis": settings }));
    Ok(())
}

/// The first setting of `store.redis` that names a server, of those that `is_given`.
pub fn server_setting(is_given: impl Fn(&str) -> bool) -> Option<&'static str> {
    SERVER_SETTINGS.into_iter().find(|name| is_given(name))
}

/// Makes the filter call the store service. Without `access`, that is the one inside `run`, to
/// which the file's settings of a service don't apply.
fn lead_to_service(settings: &mut Object, access: Option<ServiceAccess>) {
    let written = settings.get("service").and_then(Value::as_object);
    let mut service = access.and(written).cloned().unwrap_or_default();
    if access == Some(ServiceAccess::WithToken) && get(&service, "token_env").is_none() {
        service.insert("token_env".to_owned(), json!(SERVICE_TOKEN));
    }

    settings.insert("cluster".to_owned(), json!(SERVICE_CLUSTER));
    settings.insert("service".to_owned(), Value::Object(service));
}

/// Derives `max_records` and `max_bytes` from the database's size limit, so that one caller can't
/// fill it for all. Rows get half of the limit, and responses a third, because a row of just over
/// half a page takes a whole one.
fn add_quotas(settings: &mut Object, size_limit: u64) {
    let bytes = size_limit / 3;
    // `max_bytes` can't be set so low, so the number of records alone must bound the size, with a
    // page for each.
    let records = if bytes < *QUOTA_BYTES.start() {
        size_limit / (PAGE_BYTES + ROW_BYTES)
    } else {
        size_limit / 2 / ROW_BYTES
    };

    add_quota(settings, "max_records", records, QUOTA_RECORDS);
    add_quota(settings, "max_bytes", bytes, QUOTA_BYTES);
}

/// Sets a quota to `amount`, clamped to `range`, unless the file has it in either spelling.
fn add_quota(settings: &mut Object, name: &str, amount: u64, range: RangeInclusive<u64>) {
    if !settings.contains_key(&camel_case(name)) {
        let amount = amount.clamp(*range.start(), *range.end());
        settings.entry(name).or_insert(json!(amount));
    }
}

/// Raises the timeout for `store`, both in the JSON `top` and in `config`, which was loaded from
/// it. Does nothing if the file sets a timeout, or if a short `lock_ttl` or `wait_timeout` forbids
/// even one second.
pub fn raise_store_timeout(top: &mut Object, config: &mut Config, store: &Store) {
    let timeout = match store {
        Store::Database(_) => sql_store_timeout(config),
        Store::Redis(_) | Store::Unnamed => {
            (longest_store_timeout(config) >= REDIS_TIMEOUT).then_some(REDIS_TIMEOUT)
        }
    };
    let written = top
        .get_mut("store")
        .and_then(|store| store.get_mut("redis"));

    if let Some(Value::Object(written)) = written
        && let StoreConfig::Redis(redis) = &mut config.store
        && let Some(timeout) = timeout
        && !written.contains_key("timeout")
    {
        written.insert("timeout".to_owned(), json!(shown(timeout)));
        redis.timeout = timeout;
    }
}

/// The warning for a file that has a store in memory, and another under `run`.
pub fn unused_memory(source: &Plugin) -> Option<ConfigWarning> {
    let run = source.run()?;
    let name = ["store", "redis"]
        .into_iter()
        .find(|name| run.get(name).is_some())?;

    let written: Value = serde_json::from_slice(&envoy_yaml::plain_json(source)).ok()?;
    get(written.get("store")?.as_object()?, "shared_data")?;

    Some(ConfigWarning {
        path: "store.shared_data".to_owned(),
        message: format!(
            "has no effect, because run.{name} names the store: remove store.shared_data, and `store` too if it is then empty"
        ),
    })
}
