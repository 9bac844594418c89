//! Tells how long the old process of a hot restart may live. It ends when the new one stops, and
//! the new one's statistics show its requests late, or never.

use std::time::Duration;

use super::envoy::{Envoy, ServerInfo};
use crate::error::Error;

/// Envoy counts its uptime in whole seconds, and starts its timer a moment after it reports LIVE.
const MARGIN: Duration = Duration::from_secs(2);
/// The longest start-up that is assumed if a `stats_matcher` hides the real one.
const ASSUMED_START_UP: Duration = Duration::from_secs(300);
/// A histogram keeps two digits of a value.
const HISTOGRAM_ERROR: f64 = 1.1;

/// `None` if there is no such process, or it has ended.
pub fn time_left(envoy: &Envoy) -> Result<Option<Duration>, Error> {
    let info = &envoy.info;
    if info.options.restart_epoch == 0 || info.options.disable_hot_restart {
        return Ok(None);
    }

    Ok(decide_time_left(info, &envoy.start_up_histogram()?))
}

/// `--parent-shutdown-time-s` counts from the end of the new process's start-up.
fn decide_time_left(info: &ServerInfo, histogram: &str) -> Option<Duration> {
    let uptime = info.uptime_current_epoch;
    let start_up = if histogram.trim().is_empty() {
        ASSUMED_START_UP
    } else {
        // The histogram has no value until Envoy's next flush.
        largest_value(histogram).unwrap_or(uptime)
    };

    start_up
        .min(uptime)
        .saturating_add(info.options.parent_shutdown_time)
        .saturating_add(MARGIN)
        .checked_sub(uptime)
}

/// Reads `P100(INTERVAL,CUMULATIVE)`, in milliseconds.
fn largest_value(histogram: &str) -> Option<Duration> {
    let (_, values) = histogram.split_once("P100(")?;
    let (values, _) = values.split_once(')')?;
    let (_, cumulative) = values.split_once(',')?;
    let milliseconds: f64 = cumulative.trim().parse().ok()?;

    Duration::try_from_secs_f64(milliseconds * HISTOGRAM_ERROR / 1000.0).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn seconds_left(uptime: &str, histogram: &str) -> Option<u64> {
        let info = json!({
            "state": "LIVE",
            "uptime_current_epoch": uptime,
            "command_line_options": {"drain_strategy": "Immediate", "parent_shutdown_time": "900s"},
        });
        let info = serde_json::from_value(info).unwrap();

        decide_time_left(&info, histogram).map(|left| left.as_secs())
    }

    #[test]
    fn the_old_process_lifetime_counts_from_the_end_of_the_start_up() {
        let slow = "server.initialization_time_ms: P0(nan,1e+05) P100(nan,1e+05)\n";

        assert_eq!(seconds_left("1000s", slow), Some(12));
        assert_eq!(seconds_left("1013s", slow), None);
    }

    #[test]
    fn an_unknown_start_up_is_taken_for_a_long_one() {
        let unflushed = "server.initialization_time_ms: No recorded values\n";

        assert_eq!(seconds_left("1000s", unflushed), Some(902));
        assert_eq!(seconds_left("1000s", ""), Some(202));
        assert_eq!(seconds_left("1203s", ""), None);
    }
}
