//! What a route chooses in place of the rules, and whether the chosen rule finds the old records.

use envoy_model::envoy::{FilterPosition, Levels, Route};
use idempotency::config::Rule;

use super::{ChangeKind, rule};

/// What a route does in place of leaving the choice to the rules' `match`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Choice<'m> {
    /// It switches the filter off, by its metadata or its `typed_per_filter_config`.
    NoRule,
    Rule(&'m str),
}

pub fn choice<'m>(position: FilterPosition<'_>, levels: &Levels<'m>) -> Option<Choice<'m>> {
    let route = Route::from(levels[0]);
    let runs = position
        .entry()
        .is_none_or(|entry| entry.is_enabled(levels));
    let obeys_metadata = position.config.route_metadata;

    if !runs || (obeys_metadata && route.is_off()) {
        return Some(Choice::NoRule);
    }
    route
        .named_rule()
        .filter(|_| obeys_metadata)
        .map(Choice::Rule)
}

/// Whether `new` may find the records of `old`.
pub fn keeps_records(old: &Rule, new: &Rule) -> bool {
    let loses_records = |kind: ChangeKind| {
        matches!(
            kind,
            ChangeKind::Scope | ChangeKind::Namespace | ChangeKind::Key
        )
    };

    !rule::compare(old, Some(new))
        .iter()
        .any(|change| change.is_certain && loses_records(change.kind))
}
