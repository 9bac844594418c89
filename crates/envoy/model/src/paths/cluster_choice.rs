//! Finds the request headers by whose exact value the covered routes choose a cluster.

use std::collections::{BTreeMap, BTreeSet};

use idempotency::config::Config;

use super::overlap::{Requests, RuleSet};
use super::path_set::Shared;
use super::route_match::MatchReader;
use super::route_table;
use super::trie::{Hosts, Trie};
use crate::envoy::{HeaderCondition, Route, RouteTable};

/// A route that may take covered requests.
struct CoveredRoute<'m> {
    route: Route<'m>,
    requests: Requests<'m>,
    /// Whether it has no condition beside the path and the method.
    takes_all: bool,
    /// `None` if Envoy answers by itself.
    target: Option<Target<'m>>,
}

/// Where a route forwards to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Target<'m> {
    clusters: BTreeSet<&'m str>,
    cluster_headers: BTreeSet<&'m str>,
}

/// Names the headers whose exact value decides which cluster a covered request reaches. The names
/// are in lower case, and include pseudo-headers.
pub fn choosing_headers<'m>(table: RouteTable<'m>, config: &'m Config) -> BTreeSet<String> {
    let hosts = covered_routes_by_host(table, config);
    let mut names = BTreeSet::new();

    for routes in &hosts {
        names.extend(
            targets(routes)
                .into_iter()
                .flat_map(|target| &target.cluster_headers),
        );
        names.extend(matched_headers(routes));
    }

    if let Some((name, _)) = table.host_header() {
        let mut by_host: BTreeSet<_> = hosts.iter().map(|routes| targets(routes)).collect();
        by_host.retain(|targets| !targets.is_empty());
        if by_host.len() > 1 {
            names.insert(name);
        }
    }

    names.into_iter().map(str::to_ascii_lowercase).collect()
}

fn covered_routes_by_host<'m>(
    table: RouteTable<'m>,
    config: &'m Config,
) -> Vec<Vec<CoveredRoute<'m>>> {
    let rules = RuleSet::new(config);
    let mut reader = MatchReader::new(config);
    let mut hosts: BTreeMap<usize, Vec<CoveredRoute<'m>>> = BTreeMap::new();

    route_table::walk(table, config, |visited| {
        if !visited.is_covered_as_written(&rules) {
            return;
        }

        let route = visited.route();
        let (requests, takes_all) = reader.read(route.condition());
        let target = route.action().map(|action| Target {
            clusters: action.clusters().collect(),
            cluster_headers: action.cluster_headers().collect(),
        });
        hosts
            .entry(visited.host_index())
            .or_default()
            .push(CoveredRoute {
                route,
                requests,
                // A `matcher` has conditions of its own in front of its routes.
                takes_all: takes_all && visited.position.is_some(),
                target,
            });
    });

    hosts.into_values().collect()
}

fn targets<'r, 'm>(routes: &'r [CoveredRoute<'m>]) -> BTreeSet<&'r Target<'m>> {
    routes
        .iter()
        .filter_map(|route| route.target.as_ref())
        .collect()
}

/// Names the headers whose exact value decides between routes of one virtual host with different
/// targets.
fn matched_headers<'m>(routes: &[CoveredRoute<'m>]) -> BTreeSet<&'m str> {
    let mut index = Trie::default();
    for (position, route) in routes.iter().enumerate() {
        index.insert(&Hosts::default(), &route.requests.paths.outlines, position);
    }

    let mut names = BTreeSet::new();
    for (position, route) in routes.iter().enumerate() {
        let mut undecided: Vec<HeaderCondition<'m>> = route.route.condition().headers().collect();
        undecided.retain(|header| header.exact_value().is_some() && !names.contains(header.name()));
        if undecided.is_empty() || route.target.is_none() {
            continue;
        }

        for next in fallbacks(routes, position, &index) {
            if next.target.is_some() && next.target != route.target {
                let differing = undecided
                    .iter()
                    .filter(|header| !next.has_condition(**header));
                names.extend(differing.map(|header| header.name()));
            }
        }
    }

    names
}

/// Lists the later routes that may take a request which misses the route at `position` only by a
/// header. Where the paths are too complex to compare, a route counts.
fn fallbacks<'r, 'm>(
    routes: &'r [CoveredRoute<'m>],
    position: usize,
    index: &Trie,
) -> Vec<&'r CoveredRoute<'m>> {
    let Some(CoveredRoute { requests, .. }) = routes.get(position) else {
        return Vec::new();
    };

    let mut candidates = BTreeSet::new();
    let search = index.any_overlapping(&Hosts::default(), &requests.paths.outlines, |candidate| {
        candidates.insert(candidate);
        false
    });
    if search.is_err() {
        candidates.extend(0..routes.len());
    }

    let mut found = Vec::new();
    for next in candidates
        .range(position + 1..)
        .filter_map(|later| routes.get(*later))
    {
        if next.may_take_some_of(requests, index) {
            found.push(next);
        }
        if next.takes_all_of(requests) {
            break;
        }
    }
    found
}

impl CoveredRoute<'_> {
    fn has_condition(&self, condition: HeaderCondition<'_>) -> bool {
        self.route
            .condition()
            .headers()
            .any(|own| own.is_same(condition))
    }

    fn may_take_some_of(&self, requests: &Requests<'_>, index: &Trie) -> bool {
        let methods = requests.methods.as_ref();
        let shares_method = methods.is_none_or(|methods| {
            methods
                .iter()
                .any(|method| self.requests.has_method(method))
        });

        shares_method
            && !matches!(
                self.requests.paths.shared_with(&requests.paths, index),
                Ok(Shared::Nothing)
            )
    }

    fn takes_all_of(&self, requests: &Requests<'_>) -> bool {
        let has_methods = match &requests.methods {
            Some(methods) => methods
                .iter()
                .all(|method| self.requests.has_method(method)),
            None => self.requests.methods.is_none(),
        };

        self.takes_all && has_methods && self.requests.paths.includes(&requests.paths)
    }
}
