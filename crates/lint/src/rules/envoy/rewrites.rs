//! Finds the routes on which a path that no rule covers reaches the service as a covered one does.
//!
//! The filter sees the client's path. If a route rewrites `/api/` to `/`, then `/api/payments` and
//! `/payments` are one path for the service, and a rule for one of them misses the other.

use std::collections::BTreeSet;

use idempotency::config::{Config, PathMatcher, Rule};
use idempotency_manifest::Manifest;

use crate::codes::Code;
use crate::model::envoy::{ConnectionManager, Route};
use crate::paths::path_set::PathSet;
use crate::paths::route_table::{self, VisitedRoute};
use crate::report::Report;

/// Warns of each such route to one of the `protected` clusters.
pub fn check(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
    protected: &BTreeSet<String>,
    report: &mut Report,
) {
    for table in manager.possible_tables(manifest) {
        let has_rewrite = table
            .node
            .any(&|node| prefix_rewrite(node.into()).is_some());
        if !has_rewrite {
            continue;
        }

        route_table::walk(&table.node, config, |visited| {
            let route = visited.route();
            let mut clusters = route
                .action()
                .into_iter()
                .flat_map(|action| action.clusters());
            let has_own_rule = route.is_off() || route.named_rule().is_some();
            if has_own_rule || !clusters.any(|cluster| protected.contains(cluster)) {
                return;
            }

            for rule in config.active_rules() {
                if let Some(path) = uncovered_path(visited, rule, config) {
                    report.warn(
                        Code::Bypassed,
                        (&format!("{}{}", table.path, visited.path), route.span()),
                        format!(
                            "by a prefix_rewrite, {path} is the same path for the service as that of rule {}, but no rule covers \
                             it: each retry runs again",
                            rule.name
                        ),
                        format!("cover {path} with a rule too"),
                    );
                    return;
                }
            }
        });
    }
}

/// The path that takes this route to where the rule's path leads, unless a rule has it.
fn uncovered_path(visited: &VisitedRoute<'_, '_>, rule: &Rule, config: &Config) -> Option<String> {
    let (PathMatcher::Exact(covered) | PathMatcher::Prefix(covered)) = &rule.matcher.path else {
        return None;
    };
    if !rule
        .matcher
        .methods
        .iter()
        .any(|method| visited.has_method(method))
    {
        return None;
    }

    let at_service = first_route(visited, covered)
        .and_then(|(_, route)| rewritten(route, covered))
        .unwrap_or_else(|| covered.clone());
    let path = client_path(visited.route(), &at_service, rule)?;

    // A rule that is off counts too, since that is the user's choice.
    let has_rule = config
        .rules
        .iter()
        .any(|rule| PathSet::from_rule(&rule.matcher.path).contains(&path) != Some(false));
    let is_taken_earlier = first_route(visited, &path)
        .zip(visited.position)
        .is_some_and(|((index, _), position)| index < position.route);

    (!has_rule && !is_taken_earlier).then_some(path)
}

/// The path that the route turns into `at_service`, or for a rule with a prefix, into one below it.
fn client_path(route: Route<'_>, at_service: &str, rule: &Rule) -> Option<String> {
    let matched = matched_path(route)?;
    let replacement = prefix_rewrite(route).unwrap_or(matched);

    let is_below =
        matches!(rule.matcher.path, PathMatcher::Prefix(_)) && replacement.starts_with(at_service);
    if is_below {
        return Some(matched.to_owned());
    }

    let path = format!("{matched}{}", at_service.strip_prefix(replacement)?);
    takes(route, &path).then_some(path)
}

/// The first route of the virtual host that takes all requests with this path, and its index.
fn first_route<'m>(visited: &VisitedRoute<'_, 'm>, path: &str) -> Option<(usize, Route<'m>)> {
    visited.host().routes().enumerate().find(|(_, route)| {
        let condition = route.condition();
        takes(*route, path) && condition.headers().next().is_none() && !condition.tests_query()
    })
}

fn rewritten(route: Route<'_>, path: &str) -> Option<String> {
    let rest = path.strip_prefix(matched_path(route)?)?;

    Some(format!("{}{rest}", prefix_rewrite(route)?))
}

fn takes(route: Route<'_>, path: &str) -> bool {
    let condition = route.condition();
    let Some(rest) = matched_path(route).and_then(|matched| path.strip_prefix(matched)) else {
        return false;
    };

    rest.is_empty()
        || condition.prefix().is_some()
        || (condition.segment_prefix().is_some() && rest.starts_with('/'))
}

/// The part of a path that the route matches, and that its `prefix_rewrite` replaces.
fn matched_path(route: Route<'_>) -> Option<&str> {
    let condition = route.condition();

    condition
        .prefix()
        .or(condition.segment_prefix())
        .or(condition.exact_path())
}

fn prefix_rewrite(route: Route<'_>) -> Option<&str> {
    route.action()?.prefix_rewrite()
}
