//! How many keys the embedded store sustains under a configuration, and the notes that say so at
//! load.

use super::checked::{Config, StoreConfig};

/// Minimum bytes per record: an index entry, equal headroom so that buckets don't fill early, and
/// some space for the response.
pub const MIN_BYTES_PER_RECORD: u64 = 320;

/// What the embedded table adds to each response that it stores.
const BYTES_PER_RESPONSE: u64 = 56;
/// The size of a response for which the capacity note gives a second rate.
const EXAMPLE_RESPONSE_BYTES: u64 = 2048;

impl Config {
    /// Logs warnings and capacity notes.
    #[doc(hidden)]
    pub fn log_diagnostics(&self) {
        for warning in &self.warnings {
            log::warn!("{warning}");
        }

        if let Some(rate) = self.sustained_keys_per_100_seconds()
            && let Some(note) = self.capacity_note()
        {
            let rate = format_per_second(rate);
            log::info!(
                "the embedded store sustains {rate} new keys per second (max_records / record_ttl) {note}"
            );
            log::info!(
                "records live in this Envoy process only: after a restart, or in another replica, a retry runs again"
            );
        }
    }

    /// Returns how many new keys per 100 seconds the embedded store sustains: `max_records` over
    /// the longest `record_ttl` of the active rules. `None` for Redis, or if all rules are off.
    #[doc(hidden)]
    #[must_use]
    pub fn sustained_keys_per_100_seconds(&self) -> Option<u128> {
        let StoreConfig::SharedData(store) = &self.store else {
            return None;
        };

        let longest = self.active_rules().map(|rule| rule.record_ttl).max()?;
        (u128::from(store.max_records) * 100_000).checked_div(longest.as_millis())
    }

    /// Returns the average size of a response, with its headers, up to which the embedded store
    /// keeps one for each of its `max_records`. `None` for Redis.
    #[doc(hidden)]
    #[must_use]
    pub fn sustained_response_bytes(&self) -> Option<u64> {
        let StoreConfig::SharedData(store) = &self.store else {
            return None;
        };

        let per_record = store.max_bytes.checked_div(store.max_records.into())?;
        // A tenth is left for the uneven load of the table's parts.
        let usable = per_record.saturating_sub(MIN_BYTES_PER_RECORD) / 10 * 9;
        Some(usable.saturating_sub(BYTES_PER_RESPONSE))
    }

    /// Describes the response size up to which [`Self::sustained_keys_per_100_seconds`] holds, and
    /// the lower rate for larger responses. Returns `None` if there is no such rate.
    #[doc(hidden)]
    #[must_use]
    pub fn capacity_note(&self) -> Option<String> {
        let rate = self.sustained_keys_per_100_seconds()?;
        let bytes = self.sustained_response_bytes()?;

        let mut note = format!("while responses average at most {bytes} bytes with their headers");
        if bytes < EXAMPLE_RESPONSE_BYTES {
            let stored_bytes = |bytes| u128::from(bytes + BYTES_PER_RESPONSE);
            let rate = if bytes == 0 {
                0
            } else {
                rate * stored_bytes(bytes) / stored_bytes(EXAMPLE_RESPONSE_BYTES)
            };
            note += &format!(
                ", and {} at {EXAMPLE_RESPONSE_BYTES} bytes",
                format_per_second(rate)
            );
        }

        Some(note + " (max_bytes); one of several callers gets three quarters of that")
    }
}

/// Formats a rate per 100 seconds as one per second, with two decimals.
fn format_per_second(per_100_seconds: u128) -> String {
    format!("{}.{:02}", per_100_seconds / 100, per_100_seconds % 100)
}
