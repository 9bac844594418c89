//! Checks the plugin configuration, and that the set has a filter and its module.

pub mod forgeable_scope;
pub mod module_path;
pub mod path_mistakes;
pub mod presence;
pub mod record_format;
pub mod rules;
pub mod statuses;

use idempotency::config::{Config, ConfigWarning};

/// Lists the mistakes in the rules' paths and statuses, for the commands that run no other checks.
pub fn rule_warnings(config: &Config) -> Vec<ConfigWarning> {
    let mut warnings = path_mistakes::warnings(config);
    warnings.extend(statuses::warnings(config));
    warnings
}
