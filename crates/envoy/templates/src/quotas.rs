//! How much room in Redis or a database a rate of new keys needs.

use std::time::Duration;

use idempotency::quota::demand::MIN_RECORD_BYTES;

/// A body of 1 KiB, with its headers and what a stored response adds to them.
pub const RESPONSE_BYTES: u64 = 1024 + 256;
/// Responses may fill a third of a database's limit.
const LIMITS_PER_QUOTA: u64 = 3;
const MEBIBYTE: u64 = 1 << 20;
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// The settings `max_records` and `max_bytes` of `store.redis`.
#[derive(Debug, Clone, Copy)]
pub struct Quotas {
    pub max_records: u64,
    /// `max_bytes`
    pub mebibytes: u64,
    keys_per_day: u64,
}

impl Quotas {
    /// The quotas under which a single caller has `rate` new keys per second for the time `span`,
    /// while the records last for `record_ttl`. It sustains that rate if the two are equal.
    pub fn holding(rate: u32, span: Duration, record_ttl: Duration) -> Self {
        let keys = u64::from(rate).saturating_mul(span.as_secs().max(1));

        // A record counts for up to a tenth longer than it lives, and a caller's share is three
        // quarters.
        let counted = keys.saturating_add(keys.div_ceil(10));
        let max_records = counted.saturating_add(counted.div_ceil(3));

        Self {
            max_records,
            mebibytes: max_records
                .saturating_mul(RESPONSE_BYTES)
                .div_ceil(MEBIBYTE),
            keys_per_day: keys.saturating_mul(SECONDS_PER_DAY) / record_ttl.as_secs().max(1),
        }
    }

    /// The sustained rate, in words.
    pub fn capacity(&self) -> String {
        if self.keys_per_day.is_multiple_of(SECONDS_PER_DAY) {
            match self.keys_per_day / SECONDS_PER_DAY {
                1 => "1 new key a second".to_owned(),
                rate => format!("{rate} new keys a second"),
            }
        } else {
            format!("{} new keys a day", self.keys_per_day)
        }
    }

    /// The memory that Redis needs if both quotas are full.
    pub const fn redis_mebibytes(&self) -> u64 {
        redis_mebibytes(self.max_records, self.mebibytes.saturating_mul(MEBIBYTE))
    }

    /// The size limit of a database from which at least these quotas follow.
    pub const fn database_mebibytes(&self) -> u64 {
        self.mebibytes.saturating_mul(LIMITS_PER_QUOTA)
    }
}

/// The memory that Redis needs for this many records, whose responses have `response_bytes`
/// together.
pub const fn redis_mebibytes(records: u64, response_bytes: u64) -> u64 {
    let record_bytes = records.saturating_mul(MIN_RECORD_BYTES);
    record_bytes
        .saturating_add(response_bytes)
        .div_ceil(MEBIBYTE)
}
