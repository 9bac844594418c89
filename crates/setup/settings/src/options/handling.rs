//! The options that say how `run` treats a request.

use std::ops::RangeInclusive;
use std::time::Duration;

use envoy_templates::timeouts::{MAX_EXECUTE_TIMEOUT, Timeouts};
use idempotency::config::shown;

use super::codec::{duration, switch};
use super::declare::options;
use crate::invalid_option::InvalidOption;
use crate::values::parse_duration;

/// The range of `execute_timeout`.
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_millis(100)..=MAX_EXECUTE_TIMEOUT;
const REQUESTS: &str = "Covered requests";

options! {
    pub struct Handling {
        /// How long a client waits for your service before the client gets 504 [default: 30s].
        #[arg(long, value_name = "DURATION", value_parser = parse_timeout, help_heading = REQUESTS)]
        timeout: Option<Duration> = duration(parse_timeout).comment("How long the service may take to begin its response to a protected request."),

        /// How long a request may run in total. If a request ends after its client got 504, the
        /// response is still stored, and the retry gets that response [default: twice the
        /// value of --timeout, and at least 2m. With --config, the value of --timeout].
        #[arg(long, value_name = "DURATION", value_parser = parse_timeout, conflicts_with = "inline", help_heading = REQUESTS)]
        execute_timeout: Option<Duration> = duration(parse_timeout),

        #[arg(skip)]
        transparent: bool = switch().comment("Your service gets each path as the client sent it, and requests that no rule covers have no time limit."),
    }
}

impl Handling {
    pub const fn timeouts(&self) -> Timeouts {
        Timeouts {
            client: self.timeout,
            execution: self.execute_timeout,
        }
    }

    /// Refuses an execution that would end while its client still has time.
    pub fn check(&self) -> Result<(), InvalidOption> {
        if let Some(client) = self.timeout
            && let Some(execution) = self.execute_timeout
            && execution < client
        {
            let why = format!(
                "got {}, expected at least the timeout of {}, for which a client waits",
                shown(execution),
                shown(client)
            );
            return Err(InvalidOption::new("execute_timeout", why));
        }

        Ok(())
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if TIMEOUTS.contains(&timeout) {
        Ok(timeout)
    } else {
        Err("expected 100ms to 1h".to_owned())
    }
}
