//! Formats moments and durations for operators.

use std::time::{Duration, SystemTime};

/// Formats whole seconds, or milliseconds if under a second.
pub fn span(duration: Duration) -> String {
    let shown = if duration < Duration::from_secs(1) {
        Duration::from_millis(millis(duration))
    } else {
        Duration::from_secs(duration.as_secs())
    };
    humantime::format_duration(shown).to_string()
}

/// Formats milliseconds since 1970 as in RFC 3339.
pub fn moment(at_ms: u64) -> String {
    /// The end of the year 9999, the last time that can be formatted.
    const MAX_MS: u64 = 253_402_300_799_999;
    SystemTime::UNIX_EPOCH
        .checked_add(Duration::from_millis(at_ms.min(MAX_MS)))
        .map_or_else(String::new, |at| {
            humantime::format_rfc3339_millis(at).to_string()
        })
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
