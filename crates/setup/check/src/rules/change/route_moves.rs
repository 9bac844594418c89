//! Finds covered requests that move to a route which chooses their rule differently, as when their
//! own route is deleted. It sends made-up requests through both route tables.

use std::collections::BTreeSet;

use envoy_model::envoy::spelling::{as_in_dump, with_proto_names};
use envoy_model::envoy::{FilterPosition, Route, RouteCondition, RouteTable};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_model::paths::router::{ListedRoute, Router, RulePaths, sample_host};
use envoy_model::paths::trie::Hosts;
use envoy_yaml::{Node, NodeAtPath, may_have_variable};
use idempotency::config::{Config, Mode, Rule};
use idempotency::http::authority::Authority;
use idempotency::request::policy::{Coverage, RouteOverride, decide_coverage};
use serde_json::{Value, json};

use super::choice::{Choice, choice, keeps_records};
use super::{describe_life, downtime_advice};
use crate::codes::Code;
use crate::report::{Finding, Severity};

/// How often one comparison may match a request against a domain, a route or a rule.
const MAX_STEPS: usize = 20_000_000;
/// What it costs to make up the paths for a route, or to compare two routes, in steps.
const ROUTE_STEPS: usize = 100;

struct Request<'a> {
    method: &'a str,
    host: &'a str,
    path: &'a str,
}

/// A route that may take a request.
struct Candidate<'r, 'm> {
    route: &'r ListedRoute<'m>,
    choice: Option<Choice<'m>>,
    /// What it asks for besides a method and a path.
    conditions: BTreeSet<String>,
}

struct Search<'a> {
    old: FilterPosition<'a>,
    new: FilterPosition<'a>,
    new_table: &'a NodeAtPath,
    /// Whether the tables alone say which route takes a request.
    is_readable: bool,
    steps_left: usize,
    /// The most severe one so far.
    finding: Option<Finding>,
}

/// Returns an error for a request that the tables show to lose its record, or else a warning if one
/// may.
pub fn compare(
    old: FilterPosition<'_>,
    new: FilterPosition<'_>,
    tables: [&NodeAtPath; 2],
) -> Option<Finding> {
    let [old_table, new_table] = tables;
    if spelled(&old_table.node) == spelled(&new_table.node) {
        return None;
    }

    let mut search = Search {
        old,
        new,
        new_table,
        is_readable: is_readable(old, &old_table.node) && is_readable(new, &new_table.node),
        steps_left: MAX_STEPS,
        finding: None,
    };
    let is_complete = search.try_all(old_table).is_some()
        && unsampled_routes(old_table, old.config) == unsampled_routes(new_table, old.config);

    if search.finding.is_some() || is_complete {
        return search.finding;
    }
    Some(Finding::new(
        Severity::Warning,
        Code::ChangedRoute,
        (&new_table.path, new_table.node.span()),
        "the files don't show whether protected requests move to a route that switches the filter \
         off or chooses another rule. If they do, retries of earlier requests may run again"
            .to_owned(),
        "make sure that the changed routes still match all the protected requests that they \
         matched before"
            .to_owned(),
    ))
}

fn spelled(node: &Node) -> Value {
    let mut value = as_in_dump(&with_proto_names(node));
    value.sort_all_objects();
    value
}

fn is_readable(position: FilterPosition<'_>, table: &Node) -> bool {
    let has_template = |node: &Node| {
        let mut fields = ["match", "domains"].into_iter();
        fields.any(|name| {
            node.get(name)
                .is_some_and(|field| field.any(&may_have_variable))
        })
    };

    RouteTable::from(table).lists_all_routes()
        && table.get("vhost_header").is_none()
        && !position.manager.node().flag("strip_matching_host_port")
        && !table.any(&has_template)
}

/// The covered routes whose requests a few samples can't stand for.
fn unsampled_routes(table: &NodeAtPath, config: &Config) -> Vec<Value> {
    let rules = RuleSet::enforced(config);
    let mut routes = Vec::new();

    route_table::walk(&table.node, config, |visited| {
        let condition = visited.route().condition();
        let matcher = visited.host().node().get("matcher");
        let is_unsampled = matcher.is_some()
            || condition.regex().or(condition.path_template()).is_some()
            || spelled(condition.node()).get("case_sensitive") == Some(&json!(false));

        if is_unsampled && visited.find_by_match(&rules).0 != Overlap::No {
            routes.push(spelled(matcher.unwrap_or(condition.node())));
        }
    });

    // `--into` may split a route by its method.
    for route in &mut routes {
        if let Some(fields) = route.as_object_mut() {
            fields.remove("headers");
        }
    }
    routes.dedup();
    routes
}

fn router<'m>(
    position: FilterPosition<'m>,
    table: &'m NodeAtPath,
    config: &'m Config,
) -> Router<'m> {
    let ignores_port = position.manager.node().flag("strip_any_host_port")
        || table.node.flag("ignore_port_in_host_matching");

    Router::new(RouteTable::from(&table.node), config, ignores_port)
}

impl<'a> Search<'a> {
    /// Tries each host, path and method that the tables or the rules tell apart. Returns `None` if
    /// it gives up.
    fn try_all(&mut self, old_table: &'a NodeAtPath) -> Option<()> {
        let config = self.old.config;
        let before = router(self.old, old_table, config);
        let after = router(self.new, self.new_table, config);
        let rule_paths = RulePaths::new(config);

        let mut domains: BTreeSet<String> =
            before.domains().chain(after.domains()).cloned().collect();
        let mut methods = BTreeSet::new();
        for rule in config.enforced_rules() {
            let hosts = Hosts::from_rule(&rule.matcher.hosts);
            domains.extend(hosts.patterns().iter().cloned());
            methods.extend(&rule.matcher.methods);
        }

        for host in domains.iter().map(|domain| sample_host(domain)) {
            self.spend(domains.len())?;
            let (Some(old_host), Some(new_host)) = (before.host(&host), after.host(&host)) else {
                continue;
            };
            let routes = old_host.route_count() + new_host.route_count();
            self.spend(routes * ROUTE_STEPS)?;

            for path in &rule_paths.samples([old_host, new_host])? {
                // In reverse, so that examples have POST rather than PATCH.
                for method in methods.iter().rev() {
                    self.spend(routes)?;
                    let from = candidates(self.old, old_host.candidates(method, path));
                    let to = candidates(self.new, new_host.candidates(method, path));

                    let host = &host;
                    self.try_request(&Request { method, host, path }, &from, &to)?;
                    if self.has_error() {
                        return Some(());
                    }
                }
            }
        }
        Some(())
    }

    fn spend(&mut self, steps: usize) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(steps)?;
        Some(())
    }

    fn has_error(&self) -> bool {
        let finding = self.finding.as_ref();
        finding.is_some_and(|finding| finding.severity == Severity::Error)
    }

    /// Compares each old route that may take the request with each new one.
    fn try_request(
        &mut self,
        request: &Request<'_>,
        from: &[Candidate<'_, '_>],
        to: &[Candidate<'_, '_>],
    ) -> Option<()> {
        let is_known = |new: &Candidate<'_, '_>| {
            new.conditions.is_empty() || from.iter().any(|old| old.conditions == new.conditions)
        };
        self.spend(from.len() * to.len())?;
        let has_no_new_condition = to.iter().all(is_known);

        for (old_index, old) in from.iter().enumerate() {
            for (new_index, new) in to.iter().enumerate() {
                if old.choice == new.choice || !old.forwards() || !new.forwards() {
                    continue;
                }
                self.spend(ROUTE_STEPS + self.old.config.rules.len() + from.len() + to.len())?;

                // A request that takes both routes meets the conditions of both.
                let met = &old.conditions | &new.conditions;
                let mut earlier = from.iter().take(old_index).chain(to.iter().take(new_index));
                if earlier.any(|route| route.conditions.is_subset(&met)) {
                    continue;
                }

                if let Some(rule) = self.harmed_rule(request, old, new) {
                    let is_certain = self.is_readable && has_no_new_condition && met.is_empty();
                    if !self.has_error() && (is_certain || self.finding.is_none()) {
                        self.finding = Some(self.describe(request, rule, new, is_certain));
                    }
                }
            }
        }
        Some(())
    }

    /// The rule whose record the request loses by moving between these routes.
    fn harmed_rule(
        &self,
        request: &Request<'_>,
        old: &Candidate<'_, '_>,
        new: &Candidate<'_, '_>,
    ) -> Option<&'a Rule> {
        let rule = request.enforced_rule(self.old.config, old.choice)?;
        // A change of the rules has its own finding.
        request.enforced_rule(self.new.config, old.choice)?;

        let successor = request.enforced_rule(self.new.config, new.choice);
        let is_harmless =
            successor.is_some_and(|next| next.name == rule.name || keeps_records(rule, next));
        (!is_harmless).then_some(rule)
    }

    fn describe(
        &self,
        request: &Request<'_>,
        rule: &Rule,
        to: &Candidate<'_, '_>,
        is_certain: bool,
    ) -> Finding {
        let Request { method, host, path } = *request;
        let host = if host == sample_host("*") { "" } else { host };
        let what = match to.choice {
            Some(Choice::NoRule) => "switches the filter off".to_owned(),
            Some(Choice::Rule(name)) => format!("names the rule {name}"),
            None => "doesn't name that rule".to_owned(),
        };
        let (severity, verb) = if is_certain {
            (Severity::Error, "would")
        } else {
            (Severity::Warning, "may")
        };

        let place = format!("{}{}", self.new_table.path, to.route.path);
        Finding::new(
            severity,
            Code::ChangedRoute,
            (&place, Route::from(to.route.levels[0]).span()),
            format!(
                "requests of rule {} {verb} move to a route that {what}, so retries of earlier \
                 requests {verb} run again (such as {method} {host}{path})",
                rule.name
            ),
            format!(
                "keep the former route of these requests in front of this route, under the same \
                 domains. If the requests have to move, {}",
                downtime_advice(&describe_life(rule))
            ),
        )
    }
}

impl Request<'_> {
    fn enforced_rule<'c>(
        &self,
        config: &'c Config,
        choice: Option<Choice<'_>>,
    ) -> Option<&'c Rule> {
        let of_route = match choice {
            Some(Choice::NoRule) => RouteOverride::Off,
            Some(Choice::Rule(name)) => RouteOverride::Rule(name.into()),
            None => RouteOverride::None,
        };
        let authority = Authority::parse(self.host.as_bytes(), b"http");
        let method = self.method.as_bytes();
        let path = self.path.as_bytes();

        match decide_coverage(&config.rules, method, &authority, path, &of_route) {
            Coverage::Covered(rule) if rule.mode == Mode::Enforce => Some(rule),
            Coverage::Covered(_) | Coverage::Bypass(_) | Coverage::Misconfigured => None,
        }
    }
}

impl Candidate<'_, '_> {
    fn forwards(&self) -> bool {
        Route::from(self.route.levels[0]).action().is_some()
    }
}

fn candidates<'r, 'm>(
    position: FilterPosition<'_>,
    routes: Vec<&'r ListedRoute<'m>>,
) -> Vec<Candidate<'r, 'm>> {
    let candidate = |route: &'r ListedRoute<'m>| Candidate {
        route,
        choice: choice(position, &route.levels),
        conditions: conditions(route),
    };

    routes.into_iter().map(candidate).collect()
}

/// Each condition of a route besides those on the method and the path, as a text to compare.
fn conditions(route: &ListedRoute<'_>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    if !route.is_conditional {
        return found;
    }

    let condition = spelled(Route::from(route.levels[0]).condition().node());
    for (name, value) in condition.as_object().into_iter().flatten() {
        if RouteCondition::PATH_FIELDS.contains(&name.as_str()) {
            continue;
        }
        let single = std::slice::from_ref(value);
        let parts = value.as_array().map_or(single, Vec::as_slice).iter();
        let others = parts.filter(|part| part.get("name").is_none_or(|name| name != ":method"));
        found.extend(others.map(|part| format!("{name} {part}")));
    }

    // Its condition on the method or the path can't be read.
    if found.is_empty() {
        found.insert(condition.to_string());
    }
    found
}
