//! Gives detached rules the time limits of the options. A rule's own settings win.

use std::time::Duration;

use envoy_templates::timeouts::Timeouts;
use idempotency::config::{Config, ConfigWarning, parse_duration};
use serde_json::{Value, json};

const EXECUTE: &str = "execute_timeout";
const RESPOND: &str = "respond_timeout";

/// The limits that a detached rule lacks. `setting` reads the rule and its defaults.
pub fn missing<'a>(
    given: Timeouts,
    setting: impl Fn(&'static str) -> Option<&'a Value>,
) -> Vec<(String, Value)> {
    let execute = match setting(EXECUTE) {
        Some(written) => written.as_str().and_then(parse_duration),
        None => Some(given.execute_timeout()),
    };
    let respond = execute.and_then(|execute| given.respond_timeout(execute));

    let mut missing = Vec::new();
    for (name, limit) in [(EXECUTE, execute), (RESPOND, respond)] {
        if setting(name).is_none()
            && let Some(limit) = limit
        {
            missing.push((name.to_owned(), json!(format!("{}ms", limit.as_millis()))));
        }
    }
    missing
}

/// A warning for each option that some rule, or every rule, doesn't follow.
pub fn ignored_option_warnings(given: Timeouts, config: &Config) -> Vec<ConfigWarning> {
    let of_client = given
        .client
        .and_then(|timeout| ignored_timeout_warning(timeout, config));
    let of_execution = given
        .execution
        .and_then(|timeout| ignored_execute_timeout_warning(timeout, config));

    of_client.into_iter().chain(of_execution).collect()
}

/// A warning for the first detached rule that overrides `--timeout`: neither its `execute_timeout`
/// nor its `respond_timeout` equals that.
fn ignored_timeout_warning(timeout: Duration, config: &Config) -> Option<ConfigWarning> {
    let rule = config.active_rules().find(|rule| {
        rule.execute_timeout()
            .is_some_and(|execute| execute != timeout)
            && rule.respond_timeout != Some(timeout)
    })?;

    Some(match rule.respond_timeout {
        Some(_) => warning(
            RESPOND,
            "--timeout doesn't apply to rules that have a respond_timeout",
        ),
        None => warning(
            EXECUTE,
            "--timeout doesn't apply to rules that have an execute_timeout",
        ),
    })
}

/// A warning if no rule is detached, or if one has another limit than `--execute-timeout`.
fn ignored_execute_timeout_warning(timeout: Duration, config: &Config) -> Option<ConfigWarning> {
    let limits: Vec<Duration> = config
        .active_rules()
        .filter_map(|rule| rule.execute_timeout())
        .collect();

    let message = if limits.is_empty() {
        "--execute-timeout has no effect without execution \"detached\""
    } else if limits.iter().any(|limit| *limit != timeout) {
        "--execute-timeout doesn't apply to rules that have an execute_timeout"
    } else {
        return None;
    };
    Some(warning(EXECUTE, message))
}

fn warning(setting: &str, message: &str) -> ConfigWarning {
    ConfigWarning {
        path: format!("defaults.{setting}"),
        message: message.to_owned(),
    }
}
