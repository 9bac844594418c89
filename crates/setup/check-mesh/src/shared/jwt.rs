//! Finds where the filter looks for the verified claims of a scope.

use std::collections::BTreeMap;

use envoy_yaml::{Filter, Span};
use idempotency::config::{Config, Mode};

use idempotency_check::Code;
use idempotency_check::rules::envoy::order::metadata_keys;

pub const CODE: Code = Code::ScopeJwt;
pub const REFUSED: &str = "every covered request is refused with 400";

/// Maps each `metadata_key` in the scopes of active rules to the location of its first use.
pub fn metadata_key_locations<'c>(
    filter: &'c Filter,
    config: &'c Config,
) -> BTreeMap<&'c str, (&'c str, Span)> {
    let mut found = BTreeMap::new();

    for (index, rule) in config.rules.iter().enumerate() {
        if rule.mode == Mode::Off {
            continue;
        }
        for key in metadata_keys(rule) {
            found.entry(key).or_insert_with(|| {
                (
                    filter.path.as_str(),
                    filter.plugin.setting_span(index, "scope"),
                )
            });
        }
    }

    found
}
