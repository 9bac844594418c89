//! Finds the routes that may take one request, and makes up the requests that tell routes apart.

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency::http::authority::split_port;

use super::overlap::{Requests, RoutePath};
use super::path_set::{PathSet, Shared};
use super::route_match::MatchReader;
use super::trie::{Hosts, Trie};
use crate::envoy::{Levels, Route, RouteTable};

/// The listed routes of a table.
pub struct Router<'m> {
    hosts: Vec<HostRoutes<'m>>,
    ignores_port: bool,
}

/// A virtual host.
pub struct HostRoutes<'m> {
    domains: Vec<String>,
    routes: Vec<ListedRoute<'m>>,
}

pub struct ListedRoute<'m> {
    pub levels: Levels<'m>,
    /// The route's place below the table, such as `.virtual_hosts[0].routes[1]`.
    pub path: String,
    /// Whether it asks for more than a method and a path.
    pub is_conditional: bool,
    requests: Requests<'m>,
}

/// The paths of the enforced rules.
pub struct RulePaths<'c> {
    sets: Vec<PathSet<'c>>,
    index: Trie,
}

impl<'m> Router<'m> {
    pub fn new(table: RouteTable<'m>, config: &'m Config, ignores_port: bool) -> Self {
        let mut reader = MatchReader::new(config);
        let mut hosts = Vec::new();

        for (host_path, host) in table.hosts_with_paths() {
            let mut routes = Vec::new();
            for (path, route) in host.routes_with_paths() {
                let (requests, takes_all) = reader.read(route.condition());
                routes.push(ListedRoute {
                    levels: [route.node(), host.node(), table.node()],
                    path: format!("{host_path}{path}"),
                    is_conditional: !takes_all,
                    requests,
                });
            }

            let domains = host.domains().map(str::to_ascii_lowercase).collect();
            hosts.push(HostRoutes { domains, routes });
        }

        Self {
            hosts,
            ignores_port,
        }
    }

    pub fn domains(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().flat_map(|host| &host.domains)
    }

    /// The virtual host with the closest domain.
    pub fn host(&self, authority: &str) -> Option<&HostRoutes<'m>> {
        let (without_port, _) = split_port(authority.as_bytes());
        let name = if self.ignores_port {
            authority.get(..without_port.len())?
        } else {
            authority
        };

        let ranked = self.hosts.iter().filter_map(|host| {
            let ranks = host.domains.iter().filter_map(|domain| rank(domain, name));
            Some((ranks.max()?, host))
        });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, host)| host)
    }
}

/// The kinds of domain, in rising precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DomainKind {
    Any,
    Prefix,
    Suffix,
    Exact,
}

/// How closely a domain matches a host. `None` if it doesn't.
fn rank(domain: &str, host: &str) -> Option<(DomainKind, usize)> {
    let (kind, matches) = if domain == "*" {
        (DomainKind::Any, true)
    } else if let Some(end) = domain.strip_prefix('*') {
        (DomainKind::Suffix, host != end && host.ends_with(end))
    } else if let Some(start) = domain.strip_suffix('*') {
        (DomainKind::Prefix, host != start && host.starts_with(start))
    } else {
        (DomainKind::Exact, host == domain)
    };

    matches.then_some((kind, domain.len()))
}

/// A host that a domain matches.
pub fn sample_host(domain: &str) -> String {
    domain.replace(":*", ":8080").replace('*', "any")
}

impl<'m> HostRoutes<'m> {
    pub fn route_count(&self) -> usize {
        self.routes.len()
    }

    /// The routes that may take a request, in their order. All but the last are conditional.
    pub fn candidates(&self, method: &str, path: &str) -> Vec<&ListedRoute<'m>> {
        let mut found = Vec::new();

        for route in &self.routes {
            let requests = &route.requests;
            if requests.has_method(method) && requests.paths.contains(path) != Some(false) {
                found.push(route);
                if !route.is_conditional {
                    break;
                }
            }
        }
        found
    }
}

impl<'c> RulePaths<'c> {
    pub fn new(config: &'c Config) -> Self {
        let rules = config.enforced_rules();
        let sets: Vec<PathSet<'_>> = rules
            .map(|rule| PathSet::from_rule(&rule.matcher.path))
            .collect();

        let mut index = Trie::default();
        for (position, set) in sets.iter().enumerate() {
            index.insert(&Hosts::default(), &set.outlines, position);
        }
        Self { sets, index }
    }

    /// Makes up paths that a route of these hosts shares with a rule. `None` if that is too
    /// complex.
    pub fn samples(&self, hosts: [&HostRoutes<'_>; 2]) -> Option<BTreeSet<String>> {
        let all_paths = PathSet::from_route(RoutePath::Any, false);
        let mut samples = BTreeSet::new();

        for route in hosts.into_iter().flat_map(|host| &host.routes) {
            let paths = &route.requests.paths;

            // A route that names its rule may have requests of it on any path.
            if Route::from(route.levels[0]).named_rule().is_some()
                && let Shared::Path(path) = paths.shared_with(&all_paths, &self.index).ok()?
            {
                samples.extend(with_suffixes(&path));
            }

            let add_shared = |position: usize| {
                let rule = self.sets.get(position);
                let shared = rule.map(|rule| paths.shared_with(rule, &self.index));
                if let Some(Ok(Shared::Path(path))) = &shared {
                    samples.extend(with_suffixes(path));
                }
                matches!(shared, Some(Err(_)))
            };

            let has_failed =
                self.index
                    .any_overlapping(&Hosts::default(), &paths.outlines, add_shared);
            if has_failed.unwrap_or(true) {
                return None;
            }
        }
        Some(samples)
    }
}

/// An earlier route may take exactly a sample, but not a longer path.
fn with_suffixes(path: &str) -> [String; 3] {
    ["", "/0", "0"].map(|suffix| format!("{path}{suffix}"))
}
