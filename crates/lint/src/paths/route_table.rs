//! Goes through a route table as Envoy does: the closest domain wins, and then the first route that matches.

use std::collections::HashSet;

use idempotency::config::{Config, Rule};
use idempotency_manifest::{Filter, Manifest, Node};

use super::automaton::TooComplex;
use super::outline::Outline;
use super::overlap::{Overlap, Precedence, Requests, RuleSet};
use super::path_set::{PathSet, Shared};
use super::route_match::MatchReader;
use super::trie::{Hosts, Trie};

/// A route, its virtual host and its table: the first with a setting decides.
pub type Levels<'m> = [&'m Node; 3];

/// A route in its table.
pub struct Route<'w, 'm> {
    pub levels: Levels<'m>,
    /// Its place below the table, such as `.virtual_hosts[0].routes[1]`.
    pub path: String,
    requests: &'w Requests<'m>,
    host: &'w VirtualHost<'w, 'm>,
}

struct VirtualHost<'w, 'm> {
    hosts: Hosts,
    /// Those of the whole table.
    domains: &'w HashSet<String>,
    /// The routes so far that take every request which they match.
    earlier: Vec<Requests<'m>>,
    index: Trie,
}

/// Visits each route of a route configuration or a virtual host, or the route itself.
pub fn walk<'m>(table: &'m Node, config: &'m Config, visit: impl FnMut(&Route<'_, 'm>)) {
    walk_with(MatchReader::new(config), table, visit);
}

/// The same for gRPC calls alone.
pub fn walk_calls<'m>(table: &'m Node, config: &'m Config, visit: impl FnMut(&Route<'_, 'm>)) {
    let mut reader = MatchReader::new(config);
    reader.has_only_calls = true;
    walk_with(reader, table, visit);
}

fn walk_with<'m>(mut reader: MatchReader<'m>, table: &'m Node, mut visit: impl FnMut(&Route<'_, 'm>)) {
    let listed = table.list("virtual_hosts");
    let domains: HashSet<String> = listed.iter().flat_map(domains_of).map(str::to_ascii_lowercase).collect();
    let listed = listed.iter().enumerate().map(|(index, host)| (format!(".virtual_hosts[{index}]"), host));
    for (path, node) in listed.chain([(String::new(), table)]) {
        let hosts = Hosts::new(domains_of(node));
        let mut host = VirtualHost { hosts, domains: &domains, earlier: Vec::new(), index: Trie::default() };
        let routes = node.list("routes").iter().enumerate();
        let routes = routes.map(|(index, route)| (format!("{path}.routes[{index}]"), route));
        for (path, route) in routes.chain(node.get("match").map(|_| (path.clone(), node))) {
            let (requests, takes_all) = reader.read(route);
            visit(&Route { levels: [route, node, table], path, requests: &requests, host: &host });
            if takes_all {
                host.index.insert(&Hosts::default(), &requests.paths.outlines, host.earlier.len());
                host.earlier.push(requests);
            }
        }
        let mut chosen = Vec::new();
        node.get("matcher").into_iter().for_each(|matcher| routes_in(matcher, &mut chosen));
        for route in chosen {
            let requests = Requests { unread: Some("virtual host's matcher"), ..reader.read(route).0 };
            visit(&Route {
                levels: [route, node, table],
                path: format!("{path}.matcher"),
                requests: &requests,
                host: &host,
            });
        }
    }
}

fn routes_in<'m>(node: &'m Node, found: &mut Vec<&'m Node>) {
    if node.get("route").is_some() {
        return found.push(node);
    }
    let members = node.members().iter().map(|(_, member)| member);
    node.items().iter().chain(members).for_each(|child| routes_in(child, found));
}

fn domains_of(host: &Node) -> impl Iterator<Item = &str> {
    host.list("domains").iter().filter_map(Node::text)
}

impl<'m> Route<'_, 'm> {
    pub const fn node(&self) -> &'m Node {
        self.levels[0]
    }

    /// Whether a rule applies on the route, by the route's metadata or by its own `match`.
    pub fn overlap(&self, rules: &RuleSet) -> Overlap {
        self.find(rules, |_| true).0
    }

    /// Like [`Self::overlap`] for the rules that pass the test, and one of them that may apply.
    pub fn find<'c>(&self, rules: &RuleSet<'c>, test: impl Fn(&Rule) -> bool) -> (Overlap, Option<&'c Rule>) {
        let found = match named_rule(self.node()).map(|name| rules.named(name)) {
            _ if is_off(self.node()) || self.requests.methods.as_ref().is_some_and(Vec::is_empty) => None,
            Some(named) => named
                .filter(|(rule, is_wanted)| *is_wanted && test(rule))
                .map(|(rule, _)| (Overlap::Yes, Some(rule))),
            None => Some(rules.find(self.requests, &self.host.hosts, self.host, test)),
        };
        found
            .filter(|(overlap, _)| *overlap > Overlap::No && !self.is_shadowed())
            .unwrap_or((Overlap::No, None))
    }

    /// Whether an earlier route takes all its requests.
    fn is_shadowed(&self) -> bool {
        let Requests { paths, methods, .. } = self.requests;
        self.host.has_earlier(&paths.sample_outlines(), |earlier| {
            let has_methods = methods.as_ref().is_some_and(|all| all.iter().all(|it| earlier.has_method(it)));
            (earlier.methods.is_none() || has_methods) && earlier.paths.includes(paths)
        })
    }

    /// Whether the table leaves this entry of `http_filters` on. `None` stands for a filter whose chain is unknown.
    pub fn runs(&self, entry: Option<&Node>) -> bool {
        entry.is_none_or(|entry| is_enabled(entry, &self.levels))
    }
}

impl VirtualHost<'_, '_> {
    fn has_earlier(&self, outlines: &[Outline], test: impl Fn(&Requests) -> bool) -> bool {
        self.index
            .find(&Hosts::default(), outlines, |at| self.earlier.get(at).is_some_and(&test))
            .unwrap_or(false)
    }
}

impl Precedence for VirtualHost<'_, '_> {
    fn takes_request(&self, method: &str, path: &str) -> bool {
        let takes =
            |earlier: &Requests| earlier.has_method(method) && earlier.paths.contains(path) != Some(false);
        self.has_earlier(&[Outline::of_text(path, false)], takes)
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
    pub fn of(table: &'m Node, config: &'m Config) -> Option<Self> {
        let hosts = table.list("virtual_hosts");
        if hosts.is_empty()
            || table.get("vhds").is_some()
            || hosts.iter().any(|host| host.get("matcher").is_some())
        {
            return None;
        }
        let mut reader = MatchReader::new(config);
        let mut all =
            Self { hosts: Vec::new(), routes: Vec::new(), index: Trie::default(), named: HashSet::new() };
        for host in hosts {
            let hosts = Hosts::new(domains_of(host));
            for route in host.list("routes") {
                let (requests, _) = reader.read(route);
                all.named.extend(named_rule(route));
                all.index.insert(&hosts, &requests.paths.outlines, all.routes.len());
                all.routes.push((all.hosts.len(), requests));
            }
            all.hosts.push(hosts);
        }
        Some(all)
    }

    /// Whether a route may take requests of the rule.
    pub fn take(&self, rule: &Rule, hosts: &Hosts, paths: &PathSet) -> Result<bool, TooComplex> {
        let takes = |(host, route): &(usize, Requests)| {
            rule.matcher.methods.iter().any(|method| route.has_method(method))
                && self.hosts.get(*host).is_some_and(|own| own.overlap(hosts))
                && !matches!(route.paths.shared_with(paths, &self.index), Ok(Shared::Nothing))
        };
        Ok(self.named.contains(rule.name.as_str())
            || self.index.find(hosts, &paths.outlines, |at| self.routes.get(at).is_some_and(takes))?)
    }
}

/// The filter's entry in its chain's `http_filters`.
pub fn entry_of<'m>(manifest: &'m Manifest, filter: &Filter) -> Option<&'m Node> {
    let (chain, place) = filter.chain?;
    manifest.chains.get(chain)?.manager.list("http_filters").get(place)
}

pub fn setting_for<'m>(entry: &Node, levels: &Levels<'m>) -> Option<&'m Node> {
    let name = entry.text_of("name")?;
    levels.iter().find_map(|level| level.at(&["typed_per_filter_config", name]))
}

/// Any setting of a route enables a filter that is disabled by default.
pub fn is_enabled(entry: &Node, levels: &Levels<'_>) -> bool {
    !setting_for(entry, levels).unwrap_or(entry).flag("disabled")
}

pub fn metadata(route: &Node) -> Option<&Node> {
    route.at(&["metadata", "filter_metadata", "idempotency"])
}

/// Envoy's YAML reads the key `off` as `false`.
pub fn is_off(route: &Node) -> bool {
    metadata(route).is_some_and(|metadata| metadata.flag("off") || metadata.flag("false"))
}

pub fn named_rule(route: &Node) -> Option<&str> {
    metadata(route)?.text_of("rule")
}
