//! Goes through a route table as Envoy does: the closest domain wins, and then the first route that matches.

use std::collections::{HashMap, HashSet};

use idempotency::config::{Config, Rule};

use super::automaton::TooComplex;
use super::outline::Outline;
use super::overlap::{Overlap, Precedence, Requests, RuleSet};
use super::path_set::{PathSet, Shared};
use super::route_match::MatchReader;
use super::trie::{Hosts, Trie};
use crate::model::envoy::{HttpFilter, Levels, Route, RouteLevel, RouteTable, VirtualHost};

/// A route in its table.
pub struct VisitedRoute<'w, 'm> {
    pub levels: Levels<'m>,
    /// Its place below the table, such as `.virtual_hosts[0].routes[1]`.
    pub path: String,
    requests: &'w Requests<'m>,
    host: &'w VisitedHost<'w, 'm>,
}

struct VisitedHost<'w, 'm> {
    hosts: Hosts,
    /// Those of the whole table.
    domains: &'w HashSet<String>,
    /// The routes so far that take every request which they match.
    earlier: Vec<Requests<'m>>,
    index: Trie,
}

/// Visits each route of a route configuration or a virtual host, or the route itself.
pub fn walk<'m>(
    table: impl Into<RouteTable<'m>>,
    config: &'m Config,
    visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    walk_with(MatchReader::new(config), table.into(), visit);
}

/// The same for gRPC calls alone.
pub fn walk_calls<'m>(
    table: impl Into<RouteTable<'m>>,
    config: &'m Config,
    visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    let mut reader = MatchReader::new(config);
    reader.has_only_calls = true;
    walk_with(reader, table.into(), visit);
}

fn walk_with<'m>(
    mut reader: MatchReader<'m>,
    table: RouteTable<'m>,
    mut visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    let domains = table.virtual_hosts().flat_map(VirtualHost::domains);
    let domains: HashSet<String> = domains.map(str::to_ascii_lowercase).collect();
    for (host_path, virtual_host) in table.hosts_with_paths() {
        let hosts = Hosts::new(virtual_host.domains());
        let mut host = VisitedHost {
            hosts,
            domains: &domains,
            earlier: Vec::new(),
            index: Trie::default(),
        };
        let mut taken = HashMap::new();
        for (path, route) in virtual_host.routes_with_paths() {
            let (mut requests, takes_all) = reader.read(route.condition());
            reader.leave_to_earlier(route.condition(), &mut requests, &mut taken);
            let levels = [route.node(), virtual_host.node(), table.node()];
            visit(&VisitedRoute {
                levels,
                path: format!("{host_path}{path}"),
                requests: &requests,
                host: &host,
            });
            if takes_all {
                host.index.insert(
                    &Hosts::default(),
                    &requests.paths.outlines,
                    host.earlier.len(),
                );
                host.earlier.push(requests);
            }
        }
        for route in virtual_host.matcher_routes() {
            let requests = Requests {
                unread: Some("virtual host's matcher"),
                ..reader.read(route.condition()).0
            };
            let levels = [route.node(), virtual_host.node(), table.node()];
            visit(&VisitedRoute {
                levels,
                path: format!("{host_path}.matcher"),
                requests: &requests,
                host: &host,
            });
        }
    }
}

impl<'m> VisitedRoute<'_, 'm> {
    pub fn route(&self) -> Route<'m> {
        self.levels[0].into()
    }

    pub fn host(&self) -> VirtualHost<'m> {
        self.levels[1].into()
    }

    /// Whether a request with this method can take it.
    pub fn has_method(&self, method: &str) -> bool {
        self.requests.has_method(method)
    }

    /// The settings of the route, its virtual host and its table.
    pub fn settings(&self) -> [RouteLevel<'m>; 3] {
        self.levels.map(RouteLevel::from)
    }

    /// Whether a rule applies on the route, by the route's metadata or by its own `match`.
    pub fn overlap(&self, rules: &RuleSet) -> Overlap {
        self.find(rules, |_| true).0
    }

    /// Like [`Self::overlap`] for the rules that pass the test, and one of them that may apply.
    pub fn find<'c>(
        &self,
        rules: &RuleSet<'c>,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let found = match self.route().named_rule().map(|name| rules.named(name)) {
            _ if self.route().is_off()
                || self.requests.methods.as_ref().is_some_and(Vec::is_empty) =>
            {
                None
            }
            Some(named) => named
                .filter(|(rule, is_wanted)| *is_wanted && test(rule))
                .map(|(rule, _)| (Overlap::Yes, Some(rule))),
            None => Some(rules.find(self.requests, &self.host.hosts, self.host, test)),
        };
        found
            .filter(|(overlap, _)| *overlap > Overlap::No && !self.is_shadowed())
            .unwrap_or((Overlap::No, None))
    }

    /// Whether a path such as `/static/../payments` can lead from this route to a rule.
    pub fn takes_detours(&self, config: &Config) -> bool {
        let has_host =
            |rule: &Rule| Hosts::from_rule(&rule.matcher.hosts).overlap(&self.host.hosts);
        let route = self.route();
        route.condition().exact_path().is_none()
            && !route.is_off()
            && config.active_rules().any(has_host)
    }

    /// Whether an earlier route takes all its requests.
    fn is_shadowed(&self) -> bool {
        let Requests { paths, methods, .. } = self.requests;
        self.host.has_earlier(&paths.sample_outlines(), |earlier| {
            let has_methods = methods
                .as_ref()
                .is_some_and(|all| all.iter().all(|it| earlier.has_method(it)));
            (earlier.methods.is_none() || has_methods) && earlier.paths.includes(paths)
        })
    }

    /// Whether the table leaves this entry of `http_filters` on. `None` stands for a filter whose chain is unknown.
    pub fn runs(&self, entry: Option<HttpFilter<'_>>) -> bool {
        entry.is_none_or(|entry| entry.is_enabled(&self.levels))
    }
}

impl VisitedHost<'_, '_> {
    fn has_earlier(&self, outlines: &[Outline], test: impl Fn(&Requests) -> bool) -> bool {
        self.index
            .find(&Hosts::default(), outlines, |at| {
                self.earlier.get(at).is_some_and(&test)
            })
            .unwrap_or(false)
    }
}

impl Precedence for VisitedHost<'_, '_> {
    fn takes_request(&self, method: &str, path: &str) -> bool {
        let takes = |earlier: &Requests| {
            earlier.has_method(method) && earlier.paths.contains(path) != Some(false)
        };
        self.has_earlier(&[Outline::from_text(path, false)], takes)
    }

    fn takes_hosts(&self, hosts: &Hosts) -> bool {
        let is_anothers =
            |host: &String| self.domains.contains(host) && !self.hosts.patterns().contains(host);
        let is_narrower = self.hosts.include(hosts) && !hosts.patterns().is_empty();
        is_narrower && hosts.patterns().iter().all(is_anothers)
    }
}

/// All routes of a table, to look up those of a rule.
pub struct Destinations<'m> {
    hosts: Vec<Hosts>,
    /// Each with the position of its hosts.
    routes: Vec<(usize, Requests<'m>)>,
    index: Trie,
    named: HashSet<&'m str>,
}

impl<'m> Destinations<'m> {
    /// `None` unless the table lists all its routes.
    pub fn new(table: RouteTable<'m>, config: &'m Config) -> Option<Self> {
        if !table.lists_all_routes() {
            return None;
        }
        let mut reader = MatchReader::new(config);
        let mut all = Self {
            hosts: Vec::new(),
            routes: Vec::new(),
            index: Trie::default(),
            named: HashSet::new(),
        };
        for host in table.virtual_hosts() {
            let hosts = Hosts::new(host.domains());
            for route in host.routes() {
                let (requests, _) = reader.read(route.condition());
                all.named.extend(route.named_rule());
                all.index
                    .insert(&hosts, &requests.paths.outlines, all.routes.len());
                all.routes.push((all.hosts.len(), requests));
            }
            all.hosts.push(hosts);
        }
        Some(all)
    }

    /// Whether a route may take requests of the rule.
    pub fn take(&self, rule: &Rule, hosts: &Hosts, paths: &PathSet) -> Result<bool, TooComplex> {
        let takes = |(host, route): &(usize, Requests)| {
            rule.matcher
                .methods
                .iter()
                .any(|method| route.has_method(method))
                && self.hosts.get(*host).is_some_and(|own| own.overlap(hosts))
                && !matches!(
                    route.paths.shared_with(paths, &self.index),
                    Ok(Shared::Nothing)
                )
        };
        Ok(self.named.contains(rule.name.as_str())
            || self.index.find(hosts, &paths.outlines, |at| {
                self.routes.get(at).is_some_and(takes)
            })?)
    }
}
