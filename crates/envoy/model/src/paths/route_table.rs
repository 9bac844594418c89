//! Goes through a route table as Envoy does: the closest domain wins, and then the first route that
//! matches.

use std::collections::HashSet;

use idempotency::config::{Config, Rule};

use super::outline::Outline;
use super::overlap::{Overlap, Precedence, Requests, RuleSet};
use super::path_set::{PathSet, Shared};
use super::route_match::{MatchReader, TakenMethods};
use super::trie::{Hosts, Trie};
use crate::automaton::TooComplex;
use crate::envoy::{HttpFilter, Levels, Route, RouteLevel, RouteTable, VirtualHost};

/// A route in its table.
pub struct VisitedRoute<'w, 'm> {
    pub levels: Levels<'m>,
    /// The route's place below the table, such as `.virtual_hosts[0].routes[1]`.
    pub path: String,
    /// `None` unless the table lists the virtual host, and that lists the route.
    pub position: Option<RoutePosition>,
    requests: &'w Requests<'m>,
    host: &'w VisitedHost<'w, 'm>,
}

/// The indexes in `virtual_hosts[host].routes[route]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutePosition {
    pub host: usize,
    pub route: usize,
}

struct VisitedHost<'w, 'm> {
    position: usize,
    hosts: Hosts,
    /// The domains of the whole table.
    domains: &'w HashSet<String>,
    /// The routes so far that take every request which they match.
    earlier: Vec<Requests<'m>>,
    index: Trie,
}

/// Calls `visit` for each route of a table, in order. In a patch, `table` may be a single virtual
/// host or route.
pub fn walk<'m>(
    table: impl Into<RouteTable<'m>>,
    config: &'m Config,
    visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    walk_with(MatchReader::new(config), table.into(), visit);
}

/// Like [`walk`], for gRPC calls alone.
pub fn walk_calls<'m>(
    table: impl Into<RouteTable<'m>>,
    config: &'m Config,
    visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    let mut reader = MatchReader::new(config);
    reader.has_only_grpc_calls = true;
    walk_with(reader, table.into(), visit);
}

/// Lists the routes that a request with this method can take, which need not be a rule's method.
/// A route with an unreadable condition on the method is not among them.
pub fn routes_for_method<'m>(table: impl Into<RouteTable<'m>>, method: &'m str) -> Vec<Route<'m>> {
    let mut routes = Vec::new();

    walk_with(MatchReader::for_method(method), table.into(), |visited| {
        let route = visited.route();
        let mut headers = route.condition().headers();
        let is_readable =
            headers.all(|header| header.name() != ":method" || header.to_regex().is_some());

        let is_taken_earlier = visited.host.takes_paths(method, &visited.requests.paths);
        if is_readable && visited.has_method(method) && !is_taken_earlier {
            routes.push(route);
        }
    });

    routes
}

/// Visits the routes of each virtual host in order, and tracks which requests earlier routes have
/// taken. The routes of a host's `matcher` come last, and their conditions count as not fully
/// known.
fn walk_with<'m>(
    mut reader: MatchReader<'m>,
    table: RouteTable<'m>,
    mut visit: impl FnMut(&VisitedRoute<'_, 'm>),
) {
    let domains: HashSet<String> = table
        .virtual_hosts()
        .flat_map(VirtualHost::domains)
        .map(str::to_ascii_lowercase)
        .collect();
    let listed_hosts = table.virtual_hosts().count();

    for (host_index, (host_path, virtual_host)) in table.hosts_with_paths().enumerate() {
        let listed_routes = virtual_host.routes().count();
        let mut host = VisitedHost {
            position: host_index,
            hosts: Hosts::new(virtual_host.domains()),
            domains: &domains,
            earlier: Vec::new(),
            index: Trie::default(),
        };
        let mut taken_methods = TakenMethods::default();

        for (route_index, (path, route)) in virtual_host.routes_with_paths().enumerate() {
            let (mut requests, takes_all) = reader.read(route.condition());
            reader.deduct_taken_methods(route.condition(), &mut requests, &taken_methods);
            reader.record_taken_methods(route.condition(), &requests, &mut taken_methods);

            let is_listed = host_index < listed_hosts && route_index < listed_routes;
            visit(&VisitedRoute {
                levels: [route.node(), virtual_host.node(), table.node()],
                path: format!("{host_path}{path}"),
                position: is_listed.then_some(RoutePosition {
                    host: host_index,
                    route: route_index,
                }),
                requests: &requests,
                host: &host,
            });

            if takes_all {
                host.add_earlier(requests);
            }
        }

        for route in virtual_host.matcher_routes() {
            let (mut requests, _) = reader.read(route.condition());
            requests.unread = Some("virtual host's matcher");

            visit(&VisitedRoute {
                levels: [route.node(), virtual_host.node(), table.node()],
                path: format!("{host_path}.matcher"),
                position: None,
                requests: &requests,
                host: &host,
            });
        }
    }
}

impl<'w, 'm> VisitedRoute<'w, 'm> {
    /// Returns a copy of this route in another table, which takes the same requests.
    pub const fn copied_to(&self, levels: Levels<'m>, path: String) -> VisitedRoute<'w, 'm> {
        VisitedRoute {
            levels,
            path,
            position: None,
            requests: self.requests,
            host: self.host,
        }
    }

    pub fn route(&self) -> Route<'m> {
        self.levels[0].into()
    }

    pub fn host(&self) -> VirtualHost<'m> {
        self.levels[1].into()
    }

    /// The index of the virtual host in [`RouteTable::hosts_with_paths`]. A copy has that of its
    /// original.
    pub const fn host_index(&self) -> usize {
        self.host.position
    }

    pub fn table(&self) -> RouteTable<'m> {
        self.levels[2].into()
    }

    /// Whether a request with this method can take the route.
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

    /// Whether a rule may apply on the route. Unlike [`Self::overlap`], it leaves out a catch-all
    /// behind the rule's own route, which gets only other spellings such as `/PAYMENTS`.
    pub(crate) fn is_covered_as_written(&self, rules: &RuleSet) -> bool {
        let is_named = self.route().named_rule().is_some();
        let reaches_route = |rule: &Rule| {
            let written = PathSet::from_rule_as_written(&rule.matcher.path);
            let mut methods = rule.methods();
            methods
                .any(|method| self.has_method(method) && !self.host.takes_paths(method, &written))
        };

        self.find(rules, |rule| is_named || reaches_route(rule)).0 != Overlap::No
    }

    /// Finds a wanted rule that passes `test` and applies on this route, and says how certain that
    /// is. A rule named in the route's metadata replaces the comparison of paths. No rule applies
    /// on a route that is switched off or shadowed by an earlier one.
    pub fn find<'c>(
        &self,
        rules: &RuleSet<'c>,
        test: impl Fn(&Rule) -> bool,
    ) -> (Overlap, Option<&'c Rule>) {
        let takes_no_method = self.requests.methods.as_ref().is_some_and(Vec::is_empty);
        if self.route().is_off() || takes_no_method {
            return (Overlap::No, None);
        }

        let (overlap, rule) = match self.route().named_rule() {
            Some(name) => match rules.named(name) {
                Some((rule, is_wanted)) if is_wanted && test(rule) => (Overlap::Yes, Some(rule)),
                _ => (Overlap::No, None),
            },
            None => rules.find(self.requests, &self.host.hosts, self.host, test),
        };
        if overlap == Overlap::No || self.is_shadowed() {
            return (Overlap::No, None);
        }

        (overlap, rule)
    }

    /// Like [`Self::find`], as if the route had no metadata.
    pub fn find_by_match<'c>(&self, rules: &RuleSet<'c>) -> (Overlap, Option<&'c Rule>) {
        if self.is_shadowed() {
            return (Overlap::No, None);
        }

        rules.find(self.requests, &self.host.hosts, self.host, |_| true)
    }

    /// Whether the rule matches every host and path of the route; `false` if that is not certain.
    pub fn is_within(&self, rule: &Rule) -> bool {
        rule.matcher.hosts.is_empty()
            && PathSet::from_rule(&rule.matcher.path).includes(&self.requests.paths)
    }

    /// Whether the route can take a detour: a path such as `/static/../payments`, which matches it
    /// as written, and a rule once it is normalized.
    pub fn takes_detours(&self, config: &Config) -> bool {
        let has_host =
            |rule: &Rule| Hosts::from_rule(&rule.matcher.hosts).overlap(&self.host.hosts);
        let route = self.route();
        route.condition().exact_path().is_none()
            && !route.is_off()
            && config.active_rules().any(has_host)
    }

    /// Whether a single earlier route takes all requests of this one.
    fn is_shadowed(&self) -> bool {
        let Requests { paths, methods, .. } = self.requests;
        self.host.has_earlier(&paths.sample_outlines(), |earlier| {
            let has_methods = methods
                .as_ref()
                .is_some_and(|methods| methods.iter().all(|method| earlier.has_method(method)));
            // `None` stands for all methods.
            (earlier.methods.is_none() || has_methods) && earlier.paths.includes(paths)
        })
    }

    /// Whether the table leaves this entry of `http_filters` on. `None` stands for a filter whose
    /// chain is unknown.
    pub fn runs(&self, entry: Option<HttpFilter<'_>>) -> bool {
        entry.is_none_or(|entry| entry.is_enabled(&self.levels))
    }
}

impl<'m> VisitedHost<'_, 'm> {
    fn add_earlier(&mut self, requests: Requests<'m>) {
        let position = self.earlier.len();
        self.index
            .insert(&Hosts::default(), &requests.paths.outlines, position);
        self.earlier.push(requests);
    }

    /// Whether an earlier route whose paths meet these outlines passes the test.
    fn has_earlier(&self, outlines: &[Outline], test: impl Fn(&Requests) -> bool) -> bool {
        self.index
            .any_overlapping(&Hosts::default(), outlines, |position| {
                self.earlier.get(position).is_some_and(&test)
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

    fn takes_paths(&self, method: &str, paths: &PathSet) -> bool {
        self.has_earlier(&paths.sample_outlines(), |earlier| {
            earlier.has_method(method) && earlier.paths.includes(paths)
        })
    }

    fn takes_hosts(&self, hosts: &Hosts) -> bool {
        let belongs_elsewhere =
            |host: &String| self.domains.contains(host) && !self.hosts.patterns().contains(host);
        let is_narrower = self.hosts.include(hosts) && !hosts.patterns().is_empty();
        is_narrower && hosts.patterns().iter().all(belongs_elsewhere)
    }
}

/// All routes of a table, to look up those of a rule.
pub struct Destinations<'m> {
    hosts: Vec<Hosts>,
    routes: Vec<IndexedRoute<'m>>,
    index: Trie,
    /// The rules that the routes' metadata name.
    named: HashSet<&'m str>,
}

struct IndexedRoute<'m> {
    /// The position of the route's virtual host.
    host: usize,
    requests: Requests<'m>,
}

impl<'m> Destinations<'m> {
    /// Indexes the routes of a table by host and path. Returns `None` unless the table lists all
    /// its routes.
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
                all.routes.push(IndexedRoute {
                    host: all.hosts.len(),
                    requests,
                });
            }
            all.hosts.push(hosts);
        }

        Some(all)
    }

    /// Whether any route may take requests of the rule, whose hosts and paths are `hosts` and
    /// `paths`. A route whose metadata names the rule always counts.
    pub fn may_route(
        &self,
        rule: &Rule,
        hosts: &Hosts,
        paths: &PathSet,
    ) -> Result<bool, TooComplex> {
        if self.named.contains(rule.name.as_str()) {
            return Ok(true);
        }

        self.index
            .any_overlapping(hosts, &paths.outlines, |position| {
                let Some(IndexedRoute { host, requests }) = self.routes.get(position) else {
                    return false;
                };

                let shares_method = rule.methods().any(|method| requests.has_method(method));
                shares_method
                    && self
                        .hosts
                        .get(*host)
                        .is_some_and(|domains| domains.overlap(hosts))
                    && !matches!(
                        requests.paths.shared_with(paths, &self.index),
                        Ok(Shared::Nothing)
                    )
            })
    }
}
