//! Turns the conditions of a mesh's routes into sets of requests, and compares those with the filter's rules.

use crate::model::gateway::{GrpcRoute, HttpRoute, PathType, Route, RouteRule, RuleMatch, Target};
use crate::model::istio::{VirtualMatch, VirtualRoute};
use crate::model::kubernetes::Index;
use crate::model::reach::Usage;
use crate::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};
use crate::rules::grpc::refused::ANY_METHOD;

impl From<Usage> for Overlap {
    fn from(usage: Usage) -> Self {
        match usage {
            Usage::No => Self::No,
            Usage::Maybe(why) => Self::Maybe(why),
            Usage::Yes => Self::Yes,
        }
    }
}

impl<'m> From<VirtualMatch<'m>> for RouteMatch<'m> {
    fn from(condition: VirtualMatch<'m>) -> Self {
        let path = (condition.exact_path().map(RoutePath::Exact))
            .or_else(|| condition.path_prefix().map(RoutePath::Prefix))
            .or_else(|| condition.path_regex().map(RoutePath::Regex));

        Self {
            path: path.unwrap_or_default(),
            ignores_case: condition.ignores_case(),
            methods: Vec::from_iter(condition.method()),
            hosts: Vec::new(),
        }
    }
}

impl<'m> From<RuleMatch<'m>> for RouteMatch<'m> {
    fn from(condition: RuleMatch<'m>) -> Self {
        let path = match condition.path_type() {
            PathType::Prefix => RoutePath::Segments(condition.path()),
            PathType::Exact => RoutePath::Exact(condition.path()),
            PathType::Regex => RoutePath::Regex(condition.path()),
            PathType::Other(name) => RoutePath::Unknown(name),
        };

        Self {
            path,
            methods: Vec::from_iter(condition.method()),
            ..Self::default()
        }
    }
}

/// Turns each condition of a route into the set of requests that it takes on `hosts`. A route
/// without conditions takes every request of its hosts.
pub fn matches<'m>(
    conditions: impl Iterator<Item: Into<RouteMatch<'m>>>,
    hosts: &[&'m str],
) -> Vec<RouteMatch<'m>> {
    let mut all: Vec<RouteMatch<'m>> = conditions.map(Into::into).collect();
    if all.is_empty() {
        all.push(RouteMatch::default());
    }

    all.into_iter()
        .map(|route_match| RouteMatch {
            hosts: hosts.to_vec(),
            ..route_match
        })
        .collect()
}

/// Lists the path prefix of each condition of a `GRPCRoute`'s rule. `None` stands for any method.
pub fn call_prefixes(rule: RouteRule<'_>) -> Vec<Option<String>> {
    let mut prefixes: Vec<_> = rule.conditions().map(RuleMatch::call_prefix).collect();
    if prefixes.is_empty() {
        prefixes.push(None);
    }

    prefixes
}

/// Turns each of [`call_prefixes`] into the set of requests that it takes on `hosts`.
pub fn call_matches<'a>(prefixes: &'a [Option<String>], hosts: &[&'a str]) -> Vec<RouteMatch<'a>> {
    prefixes
        .iter()
        .map(|prefix| RouteMatch {
            path: prefix
                .as_deref()
                .map_or(RoutePath::Regex(ANY_METHOD), RoutePath::Prefix),
            hosts: hosts.to_vec(),
            ..RouteMatch::default()
        })
        .collect()
}

pub fn overlap(rules: &RuleSet<'_>, matches: &[RouteMatch<'_>]) -> Overlap {
    matches
        .iter()
        .map(|route_match| rules.overlap(route_match))
        .max()
        .unwrap_or(Overlap::No)
}

/// Whether the target of a policy of Envoy Gateway takes covered requests. One that isn't a known route may take any.
pub fn target_overlap<'m>(index: &Index<'m>, rules: &RuleSet<'_>, target: Target<'m>) -> Overlap {
    let route = index
        .find(target.id)
        .filter(|found| found.is::<HttpRoute>() || found.is::<GrpcRoute>())
        .map(Route::from);
    let Some(route) = route.filter(|route| route.rules().next().is_some()) else {
        return Overlap::Yes;
    };

    let hosts = route.hostnames();
    let named = route
        .rules()
        .filter(|rule| target.section.is_none() || target.section == rule.name());
    named
        .map(|rule| {
            if route.is::<GrpcRoute>() {
                overlap(rules, &call_matches(&call_prefixes(rule), &hosts))
            } else {
                overlap(rules, &matches(rule.conditions(), &hosts))
            }
        })
        .max()
        .unwrap_or(Overlap::No)
}

/// Whether a route of a `VirtualService` may take requests of the rules, on any host.
pub fn istio_route_may_take(rules: &RuleSet<'_>, route: VirtualRoute<'_>) -> bool {
    overlap(rules, &matches(route.conditions(), &[])) != Overlap::No
}

/// Whether a rule of an `HTTPRoute` may take requests of the rules, on any host.
pub fn http_rule_may_take(rules: &RuleSet<'_>, rule: RouteRule<'_>) -> bool {
    overlap(rules, &matches(rule.conditions(), &[])) != Overlap::No
}
