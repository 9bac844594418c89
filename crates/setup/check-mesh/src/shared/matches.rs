//! Compares the routes of a mesh with the filter's rules.

use envoy_mesh::entries::{RouteEntry, Source, overlap};
use envoy_mesh::gateway::{GrpcRoute, HttpRoute, Route, Target};
use envoy_mesh::kubernetes::Index;
use envoy_mesh::nearby::Roots;
use envoy_model::paths::overlap::{Overlap, RuleSet};
use idempotency::config::Config;

use super::shadowing;

/// Lists the entries at which the paths of `rules` may end, on any host and proxy. Other routes are
/// judged by these, so a delegate that may be unused is left out.
pub fn covered_entries<'a, 'm>(
    roots: &Roots<'a, 'm>,
    config: &Config,
    rules: &RuleSet<'_>,
) -> Vec<&'a RouteEntry<'m>> {
    shadowing::mark(roots, config)
        .into_iter()
        .filter(|(entry, is_shadowed)| match entry.source {
            Source::Virtual { route, .. } => !is_shadowed && !route.delegates(),
            Source::GatewayApi { .. } => true,
        })
        .map(|(entry, _)| entry)
        .filter(|entry| !entry.lacks_root() && entry.may_take_on(rules, &[]))
        .collect()
}

/// Whether the target of a policy of Envoy Gateway takes covered requests. One that isn't a known
/// route may take any.
pub fn target_overlap<'m>(index: &Index<'m>, rules: &RuleSet<'_>, target: Target<'m>) -> Overlap {
    let route = index
        .find(target.id)
        .filter(|found| found.is::<HttpRoute>() || found.is::<GrpcRoute>())
        .map(Route::from);
    let Some(route) = route.filter(|route| route.rules().next().is_some()) else {
        return Overlap::Yes;
    };

    let hosts = route.hostnames();
    route
        .rules()
        .zip(RouteEntry::from_route(index, route))
        .filter(|(rule, _)| target.section.is_none() || target.section == rule.name())
        .map(|(_, entry)| overlap(rules, &entry.matches(&hosts)))
        .max()
        .unwrap_or(Overlap::No)
}
