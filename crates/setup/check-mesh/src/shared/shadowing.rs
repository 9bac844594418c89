//! Finds the routes that match the paths of all rules. Later or shorter routes then get only other
//! spellings of those paths.

use envoy_mesh::entries::{MergedCondition, RouteEntry, Source};
use envoy_mesh::gateway::HttpRoute;
use envoy_mesh::istio::VirtualMatch;
use envoy_mesh::nearby::Roots;
use envoy_model::paths::overlap::{RouteMatch, RoutePath};
use idempotency::config::{Config, PathMatcher};

/// Pairs each entry with whether another entry of its root shadows it.
pub fn mark<'a, 'm>(roots: &Roots<'a, 'm>, config: &Config) -> Vec<(&'a RouteEntry<'m>, bool)> {
    let paths = RulePaths::new(config);

    roots
        .iter()
        .flat_map(|&entries| entries.iter().zip(paths.are_shadowed(entries)))
        .collect()
}

/// What the paths of all active rules have in common.
struct RulePaths<'c> {
    prefix: &'c str,
    /// Whether a path segment ends after that prefix in every rule.
    ends_segment: bool,
}

impl<'c> RulePaths<'c> {
    fn new(config: &'c Config) -> Self {
        let prefix = common_rule_prefix(config);

        Self {
            prefix,
            ends_segment: ends_segment(config, prefix.len()),
        }
    }

    /// In a `VirtualService` the first match wins, and in an `HTTPRoute` the longest prefix.
    fn are_shadowed(&self, entries: &[RouteEntry<'_>]) -> Vec<bool> {
        let http_route = entries
            .first()
            .and_then(|entry| entry.root().cast::<HttpRoute>());
        let Some(route) = http_route else {
            return self.are_behind_first_match(entries);
        };

        let conditions = route.rules().flat_map(|rule| rule.conditions());
        let longest = self.covering_len(conditions.filter(|condition| condition.is_path_only()));
        let is_shorter = |route: &RouteMatch<'_>| {
            prefix(route).is_some_and(|prefix| Some(prefix.len()) < longest)
        };

        entries
            .iter()
            .map(|entry| entry.matches(&[]).iter().all(is_shorter))
            .collect()
    }

    /// A route that delegates shadows nothing itself: what its delegate leaves goes on to the next.
    fn are_behind_first_match(&self, entries: &[RouteEntry<'_>]) -> Vec<bool> {
        let mut is_taken_in_root = false;
        let mut is_taken_in_delegate = false;
        let mut are_shadowed = Vec::new();

        for entry in entries {
            let Source::Virtual { parent, route, .. } = entry.source else {
                are_shadowed.push(false);
                continue;
            };
            is_taken_in_delegate &= parent.is_some();
            are_shadowed.push(is_taken_in_root || is_taken_in_delegate);

            if route.delegates() || entry.may_be_dropped() {
                continue;
            }

            // A parent's only condition also holds for all later routes of the delegate.
            let is_inherited_by_all = parent.is_some_and(|parent| parent.conditions().count() == 1);
            for condition in MergedCondition::all(route, parent) {
                if self.takes_all_paths(condition) {
                    is_taken_in_delegate |= is_inherited_by_all;
                    is_taken_in_root |= condition.inherited.is_none_or(VirtualMatch::is_path_only);
                }
            }
        }

        are_shadowed
    }

    /// Whether a condition is sure to take the paths of all rules, and itself tests nothing else.
    fn takes_all_paths(&self, condition: MergedCondition<'_>) -> bool {
        condition.own.or(condition.inherited).is_some()
            && condition.is_certain()
            && condition.own.is_none_or(VirtualMatch::is_path_only)
            && self.covers_all_rule_paths(&condition.into())
    }

    /// The length of the longest prefix among `conditions` that takes the paths of all rules.
    fn covering_len<'m>(
        &self,
        conditions: impl Iterator<Item: Into<RouteMatch<'m>>>,
    ) -> Option<usize> {
        conditions
            .map(Into::into)
            .filter(|route| self.covers_all_rule_paths(route))
            .filter_map(|route| prefix(&route))
            .map(str::len)
            .max()
    }

    /// Whether a route's prefix has the paths of all rules.
    fn covers_all_rule_paths(&self, route: &RouteMatch<'_>) -> bool {
        let RoutePath::Segments(path) = route.path else {
            return prefix(route).is_some_and(|prefix| self.prefix.starts_with(prefix));
        };
        if path == "/" {
            return true;
        }

        let rest = self.prefix.strip_prefix(path.trim_end_matches('/'));
        rest.is_some_and(|rest| rest.starts_with('/') || (rest.is_empty() && self.ends_segment))
    }
}

fn prefix<'m>(route: &RouteMatch<'m>) -> Option<&'m str> {
    match route.path {
        RoutePath::Any => Some("/"),
        RoutePath::Prefix(prefix) | RoutePath::Segments(prefix) => Some(prefix),
        RoutePath::Exact(_) | RoutePath::Regex(_) | RoutePath::Unknown(_) => None,
    }
}

/// Whether a segment ends at this offset in the paths of all rules.
fn ends_segment(config: &Config, offset: usize) -> bool {
    config.active_rules().all(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => {
            path.as_bytes().get(offset).is_none_or(|byte| *byte == b'/')
        }
        matcher @ (PathMatcher::Any | PathMatcher::Regex(_)) => {
            matcher.beginning().as_bytes().get(offset) == Some(&b'/')
        }
    })
}

/// The text with which the paths of all rules begin.
fn common_rule_prefix(config: &Config) -> &str {
    let beginnings = config.active_rules().map(|rule| match &rule.matcher.path {
        PathMatcher::Exact(path) | PathMatcher::Prefix(path) => path.as_str(),
        matcher @ (PathMatcher::Any | PathMatcher::Regex(_)) => matcher.beginning(),
    });

    beginnings.reduce(common_prefix).unwrap_or_default()
}

fn common_prefix<'a>(left: &'a str, right: &'a str) -> &'a str {
    let length = left
        .bytes()
        .zip(right.bytes())
        .take_while(|(left, right)| left == right)
        .count();
    left.get(..length).unwrap_or_default()
}
