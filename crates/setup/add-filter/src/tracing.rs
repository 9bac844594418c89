//! Decides whether a connection manager fetches trace headers, and for which requests.

use std::collections::BTreeSet;

use envoy_templates::blocks::Tracing;
use envoy_templates::snippet::has_direct_rule;
use idempotency::config::Config;

use crate::detachment::Detachment;

/// The methods that a rule covers on a route whose metadata names it.
const COMMON_UNSAFE_METHODS: [&str; 4] = ["DELETE", "PATCH", "POST", "PUT"];

/// Returns the filter that fetches the trace headers; `None` if the manager needs none.
pub fn fetching_filter(
    detachment: &Detachment<'_>,
    config: &Config,
    may_name_rule: bool,
) -> Option<Tracing> {
    let manager = detachment.hop.execution;
    // A direct execution would carry the fetched headers to the service.
    if manager.tracing().is_none() || !detachment.has_detached_route() || has_direct_rule(config) {
        return None;
    }

    let mut methods = BTreeSet::new();
    let mut path_prefixes = BTreeSet::new();
    for rule in config.rules_through_listener() {
        methods.extend(rule.methods().map(|method| method.to_ascii_uppercase()));
        path_prefixes.insert(rule.matcher.path.beginning().to_ascii_lowercase());
    }

    if may_name_rule {
        methods.extend(COMMON_UNSAFE_METHODS.map(str::to_owned));
        path_prefixes.insert(String::new());
    }

    Some(Tracing {
        methods: methods.into_iter().collect(),
        path_prefixes: path_prefixes.into_iter().collect(),
        is_pinned: !detachment.is_repeated(),
    })
}
