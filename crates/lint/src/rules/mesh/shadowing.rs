//! Finds the routes that take the paths of all rules, and so leave later or shorter ones only other
//! spellings.

use idempotency::config::{Config, PathMatcher};
use idempotency_model::paths::overlap::{RouteMatch, RoutePath};

/// What the paths of all active rules have in common.
pub struct RulePaths<'c> {
    prefix: &'c str,
    /// Whether a path segment ends after that prefix in every rule.
    ends_segment: bool,
}

impl<'c> RulePaths<'c> {
    pub fn new(config: &'c Config) -> Self {
        let prefix = common_rule_prefix(config);

        Self {
            prefix,
            ends_segment: ends_segment(config, prefix.len()),
        }
    }

    /// Finds the longest prefix among `matches` that takes the paths of all rules and has no other
    /// condition, and returns its length.
    pub fn longest_covering_prefix_len(
        &self,
        are_path_only: impl Iterator<Item = bool>,
        matches: &[RouteMatch<'_>],
    ) -> Option<usize> {
        let plain = are_path_only
            .zip(matches)
            .filter(|(is_path_only, _)| *is_path_only);
        plain
            .filter(|(_, route_match)| self.covers_all_rule_paths(route_match))
            .filter_map(|(_, route_match)| prefix(route_match))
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

pub fn prefix<'m>(route: &RouteMatch<'m>) -> Option<&'m str> {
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
