//! The filter's configuration in the form in which the history has it.

use std::time::Duration;

use idempotency::config::Config;
use idempotency_check::change::longest_life;
use idempotency_records::time::millis;
use serde_json::Value;

use crate::noted::key_prefix;
use crate::noted::settings::without_secrets;

#[derive(Clone)]
pub struct Configuration {
    /// As the filter gets it. Only an SQLite file, which is private, keeps this text.
    pub json: String,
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
