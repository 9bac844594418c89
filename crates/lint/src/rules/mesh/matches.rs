//! Turns the conditions of a mesh's routes into sets of requests, and compares those with the filter's rules.

use idempotency_model::gateway::{GrpcRoute, HttpRoute, Route, RouteRule, RuleMatch, Target};
use idempotency_model::istio::VirtualRoute;
use idempotency_model::kubernetes::Index;
use idempotency_model::paths::overlap::{Overlap, RouteMatch, RoutePath, RuleSet};

use crate::rules::grpc::refused::ANY_METHOD;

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
