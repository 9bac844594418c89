//! Opens the counters that limit what this Envoy stores in Redis.

use super::host::Host;
use crate::config::{LEAST_BYTES_PER_RECORD, RedisConfig, SharedDataConfig, WhenFull};
use crate::exchange::Records;
use crate::store::usage::Usage;

/// Opens the configured record and byte counters.
pub fn count_records<H: Host>(host: &H, redis: &RedisConfig, store_name: &str) -> Result<Records, String> {
    let mut records = Records::default();
    if let Some(max_records) = redis.max_records {
        let settings = SharedDataConfig {
            namespace: None,
            // A table allocates about twice its nominal capacity, so that buckets don't fill early.
            max_records: max_records.div_ceil(2),
            // The table holds no responses.
            max_bytes: u64::from(max_records).saturating_mul(LEAST_BYTES_PER_RECORD),
            when_full: WhenFull::Reject,
        };
        records.table =
            Some(Box::new(host.open_table(&format!("{max_records} of {store_name}"), &settings)?));
    }
    records.usage = redis.max_bytes.map(|limit| Usage::new(Box::new(host.shared_data()), store_name, limit));
    Ok(records)
}
