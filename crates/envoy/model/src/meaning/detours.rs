//! Tells whether the spelling of its path can change what happens to a covered request.
//!
//! A rule covers every spelling, but Envoy chooses by the path as it is written. Unless Envoy
//! normalizes it, `/static/../payments` takes the route of `/static`. Such a detour is harmless if
//! that route treats the request as the usual route does.

use std::collections::{BTreeMap, BTreeSet};

use envoy_templates::scope_parts;
use envoy_yaml::{Node, spells_field};
use idempotency::config::{Config, KeyPart, Rule, ScopePart, camel_case};
use serde_json::{Map, Value, json};

use crate::envoy::{FilterPosition, HttpFilter, Route, RouteRetries, RouteTable};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, VisitedRoute};
use crate::paths::trie::Hosts;

/// The settings of a route, or of its action, by which a request is neither run, retried, cut off
/// nor checked. Of the metadata, only that for the filter counts.
const INDIFFERENT: [&str; 9] = [
    "decorator",
    "host_rewrite_literal",
    "match",
    "metadata",
    "name",
    "response_headers_to_add",
    "response_headers_to_remove",
    "stat_prefix",
    "tracing",
];

/// Where another spelling of a covered path can lead. The variants rise in harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detours {
    /// To the same route and rule, or to a refusal.
    Impossible,
    /// To another rule, or to another route that treats the request alike.
    Harmless,
    /// To another treatment, or the files don't show where.
    Risky,
}

/// How the routes of one virtual host treat requests, each way as a text.
#[derive(Default)]
struct Treatments {
    usual: BTreeSet<String>,
    on_detours: BTreeSet<String>,
    has_unprotected_detour: bool,
    /// What those routes ask of the path.
    path_conditions: BTreeSet<String>,
}

impl Treatments {
    /// With `may_reroute`, a filter in front may choose among the routes by the path.
    fn detours(&self, may_reroute: bool) -> Detours {
        if self.has_unprotected_detour {
            return Detours::Risky;
        }
        if self.on_detours.is_empty() {
            return Detours::Impossible;
        }
        if self.usual.is_empty() {
            return Detours::Harmless;
        }

        let differ = self.usual.union(&self.on_detours).count() > 1;
        let path_chooses = self.path_conditions.len() > 1;
        if differ && (path_chooses || may_reroute) {
            Detours::Risky
        } else if path_chooses {
            Detours::Harmless
        } else {
            Detours::Impossible
        }
    }
}

impl Detours {
    pub fn find(position: FilterPosition<'_>) -> Self {
        let Some(table) = position.manager.routes(position.manifest) else {
            return Self::Risky;
        };
        let table = RouteTable::from(&table.node);
        if !table.lists_all_routes() || position.in_front().into_iter().any(admits_by_path) {
            return Self::Risky;
        }
        if position.config.active_rules().any(finds_record_by_path) {
            return Self::Risky;
        }

        let rules = RuleSet::new(position.config);
        let mut hosts: BTreeMap<usize, Treatments> = BTreeMap::new();
        route_table::walk(table, position.config, |visited| {
            let treatments = hosts.entry(visited.host_index()).or_default();

            // A last route that refuses all the rest is not meant for payments.
            let route = visited.route();
            let refuses_rest = route.action().is_none() && route.condition().takes_every_path();
            if !refuses_rest && visited.overlap(&rules) != Overlap::No {
                treatments.usual.insert(treatment(position, visited));
                treatments.path_conditions.insert(path_condition(route));
            }
            if forwards_detours(visited, position.config) {
                treatments.on_detours.insert(treatment(position, visited));
                treatments.path_conditions.insert(path_condition(route));
                treatments.has_unprotected_detour |=
                    route.is_off() || !visited.runs(position.entry());
            }
        });

        let may_reroute = !position.manager.early_mutations().is_empty()
            || position
                .in_front()
                .into_iter()
                .any(|filter| !filter.is_generated() && filter.may_reroute());
        let among_rules = if rules_share_a_method(position.config) {
            Self::Harmless
        } else {
            Self::Impossible
        };

        hosts
            .values()
            .map(|treatments| treatments.detours(may_reroute))
            .fold(among_rules, Self::max)
    }
}

/// Whether two rules take the same method. Otherwise the method alone chooses the rule.
fn rules_share_a_method(config: &Config) -> bool {
    let mut seen = BTreeSet::new();
    let mut methods = config.rules.iter().flat_map(|rule| &rule.matcher.methods);

    methods.any(|method| !seen.insert(method))
}

/// Describes all that a route asks of the path.
fn path_condition(route: Route<'_>) -> String {
    let condition = route.condition();
    let tests_header = condition.headers().any(|header| header.name() == ":path");

    if tests_header {
        condition.to_json().to_string()
    } else {
        condition.path_as_json().to_string()
    }
}

/// Whether the path, as it is written, is a part of the rule's scope or key.
fn finds_record_by_path(rule: &Rule) -> bool {
    let is_path = |attribute: &[String]| {
        attribute == ["request", "path"] || attribute == ["request", "url_path"]
    };
    let mut of_scope = scope_parts(rule).iter();
    let mut of_key = rule.key_from.iter().flat_map(|source| &source.0);

    of_scope.any(|part| matches!(part, ScopePart::Property(attribute) if is_path(attribute)))
        || of_key.any(|part| matches!(part, KeyPart::Property(attribute) if is_path(attribute)))
}

/// Whether a filter asks more of some paths than of others, so that a detour may avoid it.
fn admits_by_path(filter: HttpFilter<'_>) -> bool {
    let filter = filter.without_matcher();
    let settings = filter.config().unwrap_or(&Node::NULL);

    match filter.package() {
        Some("jwt_authn") => !settings.list("rules").iter().all(suits_each_spelling),
        Some("rbac") => {
            filter.mentions("path") || settings.any(&|node| node.get("url_path").is_some())
        }
        Some(_) | None => false,
    }
}

/// Whether a rule of `jwt_authn` takes all paths, or exempts a single spelling.
fn suits_each_spelling(rule: &Node) -> bool {
    let condition = Route::from(rule).condition();
    let has_requirement = rule.get("requirement_name").is_some()
        || rule
            .get("requires")
            .is_some_and(|own| !own.members().is_empty());

    condition.takes_every_path() || (condition.exact_path().is_some() && !has_requirement)
}

fn forwards_detours(visited: &VisitedRoute<'_, '_>, config: &Config) -> bool {
    let route = visited.route();
    if route.action().is_none() || route.condition().exact_path().is_some() {
        return false;
    }

    let hosts = Hosts::new(visited.host().domains());
    config.active_rules().any(|rule| {
        let mut methods = rule.methods();
        Hosts::from_rule(&rule.matcher.hosts).overlap(&hosts)
            && methods.any(|method| visited.has_method(method))
    })
}

/// Describes what a route does with a request. Its cluster counts only if that may retry, since the
/// filter claims the request wherever it goes.
fn treatment(position: FilterPosition<'_>, visited: &VisitedRoute<'_, '_>) -> String {
    let route = visited.route();
    let mut settings = decisive_settings(route.node());

    if let Some(action) = route.node().get("route") {
        let retries = RouteRetries::for_route(position.manifest, &visited.levels, &[]);
        let mut action = decisive_settings(action);
        if retries.is_some_and(|retries| !retries.has_cluster_policy()) {
            action.remove("cluster");
        }
        settings.insert("route".to_owned(), action.into());
    }

    json!([settings, route.named_rule(), route.is_off()]).to_string()
}

fn decisive_settings(message: &Node) -> Map<String, Value> {
    let mut settings = Map::new();
    for (name, value) in message.members() {
        if !INDIFFERENT.iter().any(|field| spells_field(name, field)) {
            settings.insert(camel_case(name), value.to_json());
        }
    }

    settings.sort_keys();
    settings
}
