//! Gives detached rules the time limits of the options. A rule's own settings win.

use std::time::Duration;

use envoy_config::timeouts::Timeouts;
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
        Some(own) => own.as_str().and_then(parse_duration),
        None => Some(given.execute_timeout()),
    };
    let respond = execute.and_then(|execute| given.respond_timeout(execute));
    let lacking = [(EXECUTE, execute), (RESPOND, respond)]
        .into_iter()
        .filter(|(name, _)| setting(name).is_none());
    lacking
        .filter_map(|(name, limit)| {
            Some((name.to_owned(), json!(format!("{}ms", limit?.as_millis()))))
        })
        .collect()
}

/// A warning for each option that some rule, or every rule, doesn't follow.
pub fn unheeded(given: Timeouts, config: &Config) -> Vec<ConfigWarning> {
    let limits: Vec<(Option<Duration>, Duration)> = config
        .active_rules()
        .filter_map(|rule| Some((rule.respond_timeout, rule.execute_timeout()?)))
        .collect();
    let of_client = given.client.and_then(|client| {
        match limits
            .iter()
            .find(|(respond, execute)| *respond != Some(client) && *execute != client)?
        {
            (Some(_), _) => Some((
                RESPOND,
                "--timeout doesn't apply to rules that have a respond_timeout",
            )),
            (None, _) => Some((
                EXECUTE,
                "--timeout doesn't apply to rules that have an execute_timeout",
            )),
        }
    });
    let of_execution = given.execution.and_then(|execution| {
        if limits.is_empty() {
            return Some((
                EXECUTE,
                "--execute-timeout has no effect without execution \"detached\"",
            ));
        }
        let has_own = limits.iter().any(|(_, execute)| *execute != execution);
        has_own.then_some((
            EXECUTE,
            "--execute-timeout doesn't apply to rules that have an execute_timeout",
        ))
    });
    let warning = |(setting, message): (&str, &str)| ConfigWarning {
        path: format!("defaults.{setting}"),
        message: message.to_owned(),
    };
    of_client
        .into_iter()
        .chain(of_execution)
        .map(warning)
        .collect()
}
