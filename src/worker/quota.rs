//! Opens the counters that limit what this Envoy stores in Redis.

use super::host::Host;
use crate::config::RedisConfig;
use crate::exchange::Records;
use crate::store::usage::Usage;

/// Opens the configured record and byte counters.
pub fn count_records<H: Host>(host: &H, redis: &RedisConfig, store_name: &str) -> Result<Records, String> {
    let shared = || Box::new(host.shared_data());
    let records = |unit| redis.max_records.map(|limit| Usage::of(unit, shared(), store_name, limit.into()));
    let bytes = redis.max_bytes.map(|limit| Usage::new(shared(), store_name, limit));
    Ok(Records::new(records("records"), records("shadow records"), bytes))
}
