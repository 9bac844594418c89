//! What `init` writes and `run` assumes, unless the user says otherwise.

use std::time::Duration;

use idempotency::config::MIN_BYTES_PER_RECORD;

/// New keys per second for which the embedded store has room, unless `--rate` says otherwise.
pub const RATE: u32 = 10;
/// How long the filter keeps a record by default.
pub const RECORD_TTL: Duration = Duration::from_hours(24);
pub const FAILED_TTL: Duration = Duration::from_hours(24);
/// How long the service may take, unless `--timeout` says otherwise.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The least time that generated settings give an execution, unless `--execute-timeout` says
/// otherwise.
pub const LATE_EXECUTION: Duration = Duration::from_mins(2);
/// Room for a response of 1 KiB on average, with what the table adds to it.
const BYTES_PER_RECORD: u64 = MIN_BYTES_PER_RECORD + 1200;
const MEBIBYTE: u64 = 1 << 20;

/// The size of an embedded store.
#[derive(Debug, Clone, Copy, serde::Serialize)]
pub struct Size {
    pub max_records: u64,
    pub max_bytes: u64,
}

impl Size {
    /// The size at which even a single caller, whose share is three quarters, has `rate` new keys
    /// per second.
    pub fn sustaining(rate: u32, record_ttl: Duration) -> Self {
        let records = u64::from(rate).saturating_mul(record_ttl.as_secs().max(1));
        let max_records = records.saturating_add(records.div_ceil(3));
        let mebibytes = max_records
            .saturating_mul(BYTES_PER_RECORD)
            .div_ceil(MEBIBYTE);
        Self {
            max_records,
            max_bytes: mebibytes.saturating_mul(MEBIBYTE),
        }
    }

    /// How many new keys a day a single caller has.
    pub fn keys_per_day(self, record_ttl: Duration) -> u64 {
        let share = self.max_records.saturating_mul(3) / 4;
        share.saturating_mul(Duration::from_hours(24).as_secs()) / record_ttl.as_secs().max(1)
    }
}
