//! Formats moments and durations for operators.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// Formats whole seconds, or milliseconds if under a second.
pub fn span(duration: Duration) -> String {
    let shown = if duration < Duration::from_secs(1) {
        Duration::from_millis(millis(duration))
    } else {
        Duration::from_secs(duration.as_secs())
    };
    let shown = SignedDuration::try_from(shown).unwrap_or(SignedDuration::MAX);
    format!("{shown:#}")
}

/// Formats milliseconds since 1970 as in RFC 3339.
pub fn moment(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok();
    let at = at.and_then(|at| Timestamp::from_millisecond(at).ok());
    format!("{:.3}", at.unwrap_or(Timestamp::MAX))
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
