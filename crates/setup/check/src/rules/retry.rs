//! Says what the retry of a request gets, if the filter doesn't know how that request has ended.

use std::collections::BTreeMap;

use idempotency::config::{OnFailure, Rule};

/// Completes "its retry …" for one rule.
pub fn describe_retry(rule: &Rule) -> String {
    match rule.on_unknown {
        OnFailure::Release => "runs again".to_owned(),
        OnFailure::Retain => format!("gets {}", rule.refusals.statuses.failed),
    }
}

/// Groups the names of the rules by [`describe_retry`].
pub fn group_by_retry<'c>(
    rules: impl IntoIterator<Item = &'c Rule>,
) -> BTreeMap<String, Vec<&'c str>> {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();

    for rule in rules {
        let names = groups.entry(describe_retry(rule)).or_default();
        names.push(&rule.name);
    }
    groups
}

/// Completes "its retry …" for several rules. It names them only if they differ.
pub fn describe_retries<'c>(rules: impl IntoIterator<Item = &'c Rule>) -> String {
    let groups = group_by_retry(rules);
    if groups.len() <= 1 {
        return groups.into_keys().collect();
    }

    let outcomes: Vec<String> = groups
        .iter()
        .map(|(outcome, names)| format!("{outcome} under rule {}", names.join(", ")))
        .collect();
    outcomes.join(", and ")
}
