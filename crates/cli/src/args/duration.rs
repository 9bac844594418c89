//! Durations as arguments.

use std::time::Duration;

/// Parses a duration in the format of the configuration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    idempotency::config::parse_duration(text)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "expected a number and a unit (ms, s, m, h or d), such as 60s".to_owned())
}
