//! Finds the routes on which a path that no rule covers reaches the service as a covered one does.
//!
//! The filter sees the client's path. If a route rewrites `/api/` to `/`, then `/api/payments` and
//! `/payments` are one path for the service, and a rule for one of them misses the other.

use std::collections::{BTreeSet, HashMap};

use envoy_model::envoy::path_rewrite::PathRewrite;
use envoy_model::envoy::{Cluster, ConnectionManager, Route};
use envoy_model::paths::path_set::PathSet;
use envoy_model::paths::route_index::{RouteIndex, matched_path, takes};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_yaml::Manifest;
use idempotency::config::{Config, PathMatcher, Rule};

use crate::codes::Code;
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
        let has_rewrite = table.node.any(&|node| path_rewrite(node.into()).is_some());
        if !has_rewrite {
            continue;
        }

        let mut indexes = HashMap::new();
        route_table::walk(&table.node, config, |visited| {
            let route = visited.route();
            let has_own_rule = route.is_off() || route.named_rule().is_some();
            if has_own_rule || !clusters(route).any(|cluster| protected.contains(cluster)) {
                return;
            }

            let host_routes = indexes
                .entry(visited.host_index())
                .or_insert_with(|| RouteIndex::new(visited.host()));
            for rule in config.active_rules() {
                if let Some(path) = uncovered_path(manifest, visited, host_routes, rule, config) {
                    report.warn_or_stop(
                        true,
                        (Code::Bypassed, format!("rewrite {path} {}", rule.name)),
                        (&format!("{}{}", table.path, visited.path), route.span()),
                        format!(
                            "by a rewrite, {path} may be the same path for the service as that of rule {}, but no rule covers \
                             it: each retry then runs again",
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
fn uncovered_path(
    manifest: &Manifest,
    visited: &VisitedRoute<'_, '_>,
    host_routes: &RouteIndex<'_>,
    rule: &Rule,
    config: &Config,
) -> Option<String> {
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

    let at_service = match host_routes.first_taking(covered) {
        Some((_, route)) if !may_share_service(manifest, route, visited.route()) => return None,
        Some((_, route)) => rewritten(route, covered)?,
        None => covered.clone(),
    };
    let path = client_path(visited.route(), &at_service, rule)?;

    // A rule that is off counts too, since that is the user's choice.
    let has_rule = config
        .rules
        .iter()
        .any(|rule| PathSet::from_rule(&rule.matcher.path).contains(&path) != Some(false));
    let is_taken_earlier = host_routes
        .first_taking(&path)
        .zip(visited.position)
        .is_some_and(|((index, _), position)| index < position.route);

    (!has_rule && !is_taken_earlier).then_some(path)
}

/// The path that the route turns into `at_service`, or for a rule with a prefix, into one below it.
fn client_path(route: Route<'_>, at_service: &str, rule: &Rule) -> Option<String> {
    let matched = matched_path(route)?;
    let takes_below = matches!(rule.matcher.path, PathMatcher::Prefix(_));

    if let Some(PathRewrite::Opaque(beginning)) = path_rewrite(route) {
        let may_reach =
            at_service.starts_with(beginning) || (takes_below && beginning.starts_with(at_service));
        return may_reach.then(|| matched.to_owned());
    }

    // A rewrite replaces the beginning of a path, so the client's path ends as the service's does.
    let ends = (0..=at_service.len())
        .rev()
        .filter_map(|start| at_service.get(start..));
    ends.map(|end| format!("{matched}{end}"))
        .filter(|path| takes(route, path))
        .find(|path| {
            rewritten(route, path).is_some_and(|result| {
                result == at_service || (takes_below && result.starts_with(at_service))
            })
        })
}

/// Whether the routes may lead to one service. A route that names no cluster may lead anywhere.
fn may_share_service(manifest: &Manifest, one: Route<'_>, other: Route<'_>) -> bool {
    clusters(one).next().is_none()
        || clusters(one).any(|own| {
            clusters(other).any(|cluster| Cluster::are_one_service(manifest, own, cluster))
        })
}

fn clusters(route: Route<'_>) -> impl Iterator<Item = &str> {
    route
        .action()
        .into_iter()
        .flat_map(|action| action.clusters())
}

/// The path that the service gets, if the file shows it.
fn rewritten(route: Route<'_>, path: &str) -> Option<String> {
    match path_rewrite(route) {
        None => Some(path.to_owned()),
        // A regex matches the whole path.
        Some(PathRewrite::Prefix(prefix)) if route.condition().regex().is_some() => {
            Some(prefix.to_owned())
        }
        Some(PathRewrite::Prefix(prefix)) => {
            let rest = path.strip_prefix(matched_path(route)?)?;
            Some(format!("{prefix}{rest}"))
        }
        Some(PathRewrite::Regex {
            pattern,
            substitution,
        }) => Some(pattern.replace_all(path, substitution).into_owned()),
        Some(PathRewrite::Opaque(_)) => None,
    }
}

fn path_rewrite(route: Route<'_>) -> Option<PathRewrite<'_>> {
    route.action()?.path_rewrite()
}
