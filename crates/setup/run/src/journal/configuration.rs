//! The filter's configuration in the form in which the history has it.

use std::time::Duration;

use idempotency::config::Config;
use idempotency_check::change::longest_life;
use idempotency_records::time::millis;
use serde_json::Value;

use super::service::{digest, key_prefix, load};
use crate::plugin::Plugin;

#[derive(Clone)]
pub struct Configuration {
    /// As the filter gets it. Only an SQLite file, which is private, keeps this text.
    pub(super) json: String,
    /// The same without secrets.
    pub(super) settings: Value,
    /// `None` for the embedded store.
    pub(super) key_prefix: Option<String>,
    /// For how many milliseconds a record may outlast the configuration that has claimed it.
    pub(super) life: u64,
}

impl Configuration {
    /// `config` is what `json` says, and `max_request_time` is how long a request may take.
    pub fn new(json: &str, config: &Config, max_request_time: Duration) -> Self {
        let rules = config.enforced_rules();
        let lease = rules.map(|rule| rule.lock_ttl).max().unwrap_or_default();
        let until_written = max_request_time.saturating_add(lease);

        Self {
            json: json.to_owned(),
            settings: without_secrets(json),
            key_prefix: key_prefix(config).map(str::to_owned),
            life: millis(longest_life(config).saturating_add(until_written)),
        }
    }
}

impl From<&Plugin> for Configuration {
    fn from(plugin: &Plugin) -> Self {
        Self::new(&plugin.json, &plugin.config, plugin.hang_timeout())
    }
}

/// Loads a configuration in the form in which it can be compared with those of a history.
pub fn comparable(json: &str) -> Option<Config> {
    load(&without_secrets(json))
}

/// The filter's settings, with a digest in place of each constant of a scope. They lack the options
/// under `run`, and have only the names of the variables with the keys of `protect`.
pub fn without_secrets(json: &str) -> Value {
    let mut settings: Value = serde_json::from_str(json).unwrap_or_default();
    hide_constants(&mut settings);
    settings
}

fn hide_constants(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_constants),
        Value::Object(members) => {
            if let Some(Value::String(constant)) = members.get_mut("constant") {
                *constant = digest(constant.as_bytes());
            }
            members.values_mut().for_each(hide_constants);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
