//! What the output says about a filter, besides its findings.

use envoy_yaml::Filter;
use idempotency::config::Config;
use serde::Serialize;

/// The field names are those of the `--json` output.
#[derive(Debug, Clone, Serialize)]
pub struct FilterSummary {
    pub name: String,
    pub path: String,
    pub valid: bool,
    /// `None` if the configuration is invalid.
    pub rules: Option<Vec<String>>,
    pub sustained_keys_per_second: Option<f64>,
    /// The average size of a response up to which that rate holds.
    pub sustained_response_bytes: Option<u64>,
    #[serde(skip)]
    pub capacity_note: Option<String>,
}

impl FilterSummary {
    /// `config` is `None` if the loader refuses the filter's configuration.
    pub fn new(filter: &Filter, config: Option<&Config>) -> Self {
        let sustained = config.and_then(Config::sustained_keys_per_100_seconds);
        Self {
            name: filter.name.clone(),
            path: filter.path.clone(),
            valid: config.is_some(),
            rules: config.map(|config| config.rules.iter().map(|rule| rule.name.clone()).collect()),
            sustained_keys_per_second: sustained.map(|keys| keys as f64 / 100.0),
            sustained_response_bytes: config.and_then(Config::sustained_response_bytes),
            capacity_note: config.and_then(Config::capacity_note),
        }
    }
}
