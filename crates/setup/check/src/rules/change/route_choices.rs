//! Finds the routes that the files show to take requests away from their rule.

use envoy_model::envoy::{FilterPosition, Route};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::Node;
use idempotency::config::{Config, Mode, Rule};

use super::choice::{Choice, choice, keeps_records};
use super::{describe_life, downtime_advice, route_moves};
use crate::codes::Code;
use crate::report::{Finding, Severity};

/// Returns an error for each new route whose choice loses the records of an old rule.
///
/// If an old route has made a choice too, the same requests may have taken that one. Then
/// [`route_moves`] compares request by request.
pub fn compare(old: FilterPosition<'_>, new: FilterPosition<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (Some(before), Some(after)) = (
        old.manager.routes(old.manifest),
        new.manager.routes(new.manifest),
    ) else {
        return findings;
    };

    let rules = RuleSet::enforced(old.config);
    if has_choice(old, &before.node, &rules) {
        return Vec::from_iter(route_moves::compare(old, new, [&before, &after]));
    }

    // `--skip-uncovered` switches the filter off where a rule has gone, which has its own finding.
    let new_rules = RuleSet::enforced(new.config);

    route_table::walk(&after.node, old.config, |visited| {
        if let Some(choice) = choice(new, &visited.levels)
            && let (Overlap::Yes, Some(rule)) = visited.find_by_match(&rules)
            && visited.find_by_match(&new_rules).0 == Overlap::Yes
            && visited.route().action().is_some()
            && let Some((what, undo)) = harm(&choice, rule, new.config)
        {
            let path = format!("{}{}", after.path, visited.path);
            findings.push(Finding::new(
                Severity::Error,
                Code::ChangedRoute,
                (&path, visited.route().span()),
                format!(
                    "a route {what} for requests of rule {}, so retries of earlier requests would \
                     run again",
                    rule.name
                ),
                format!(
                    "{undo}. If you need this change, {}",
                    downtime_advice(&describe_life(rule))
                ),
            ));
        }
    });

    // Such a route gives its rule requests that no `match` has.
    let names_rule = |node: &Node| Route::from(node).named_rule().is_some();
    if findings.is_empty() && before.node.any(&names_rule) {
        findings.extend(route_moves::compare(old, new, [&before, &after]));
    }

    findings
}

/// Whether a route makes a choice for requests that one of the rules may match.
fn has_choice(position: FilterPosition<'_>, table: &Node, rules: &RuleSet<'_>) -> bool {
    let mut has_choice = false;

    route_table::walk(table, position.config, |visited| {
        has_choice |= choice(position, &visited.levels).is_some()
            && visited.find_by_match(rules).0 != Overlap::No;
    });
    has_choice
}

/// What the route does, and how to undo it. `None` if a retry still finds its record.
fn harm(choice: &Choice<'_>, old: &Rule, config: &Config) -> Option<(String, &'static str)> {
    let Choice::Rule(name) = choice else {
        let undo = "remove the filter from typed_per_filter_config of the route or its virtual \
            host, and remove `off` from the route's metadata";
        return Some(("switches the filter off".to_owned(), undo));
    };

    let named = config.rules.iter().find(|rule| rule.name == *name)?;
    let is_harmful = named.mode != Mode::Enforce || !keeps_records(old, named);

    // A change of the rule itself has its own finding.
    let undo = "enforce the rule that the route specifies, and give it the same scope, namespace \
        and key as the old rule";
    (is_harmful && named.name != old.name).then(|| (format!("names the rule {name}"), undo))
}
