//! Checks that a detached request meets the filters and the routes that an inline one would.

use std::collections::{BTreeMap, BTreeSet};

use idempotency::config::camel_case;
use idempotency::http::header_names::NEEDS_BODY;
use idempotency_manifest::{Node, Placed, Span};
use serde_json::{Value, json};

use super::detour::Detour;
use crate::codes::Code;
use crate::model::envoy::{ConnectionManager, HttpFilter, RouteTable};
use crate::paths::overlap::Overlap;
use crate::paths::trie::Hosts;
use crate::report::Report;

/// Settings that decide neither who the caller is nor what they reach, and the lists that are compared by their items.
const UNCOMPARED: [&str; 21] = [
    "cors",
    "decorator",
    "domains",
    "hedgePolicy",
    "idleTimeout",
    "internalOnlyHeaders",
    "match",
    "maxStreamDuration",
    "metadata",
    "name",
    "perRequestBufferLimitBytes",
    "requestBodyBufferLimit",
    "requestMirrorPolicies",
    "retryPolicy",
    "routes",
    "statPrefix",
    "timeout",
    "tracing",
    "typedPerFilterConfig",
    "validateClusters",
    "virtualHosts",
];
const ADVICE: &str = "give each listener an execution listener with its own routes, as `idempotency envoy-snippet --into` does";

pub fn check(detour: &Detour<'_>, report: &mut Report) {
    let Some((main, _)) = detour.main else { return };
    check_filters(detour, main, report);
    let (Some(own), Some(other)) = (
        main.routes(detour.manifest),
        detour.execution.routes(detour.manifest),
    ) else {
        if !main.is_bare_list() && !main.has_route_source_of(detour.execution) {
            let overlap = if detour.manifest.is_closed {
                Overlap::Yes
            } else {
                Overlap::Maybe("the files don't have both tables".to_owned())
            };
            overlap.report(
                report,
                Code::ExecuteRoutes,
                (main.path(), main.route_source_span()),
                "the execution listener has its routes from elsewhere, so a detached request may reach what this listener denies",
                ADVICE,
            );
        }
        return;
    };
    let (own_ways, other_ways) = (ways(detour, &own), ways(detour, &other));
    let unmatched = |one: &Ways, other: &Ways| {
        one.iter().find_map(|(hosts, ways)| {
            let is_same = |(index, way): &(usize, &Way)| {
                other
                    .get(hosts)
                    .and_then(|ways| ways.get(*index))
                    .is_some_and(|it| it.is_same(way))
            };
            ways.iter()
                .enumerate()
                .find(|way| !is_same(way))
                .map(|(_, way)| way.span)
        })
    };
    let in_own = unmatched(&own_ways, &other_ways).map(|span| (own.path.as_str(), span));
    let in_other = || unmatched(&other_ways, &own_ways).map(|span| (other.path.as_str(), span));
    let Some(at) = in_own.or_else(in_other) else {
        return;
    };
    let listener = main
        .listener()
        .map(|it| it.name())
        .filter(|name| !name.is_empty())
        .unwrap_or("for clients");
    report.error(
        Code::ExecuteRoutes,
        at,
        format!(
            "here the routes of the listener {listener} differ from those of its execution listener: a detached request \
             reaches what they deny, or goes elsewhere"
        ),
        ADVICE,
    );
}

fn check_filters(detour: &Detour<'_>, main: ConnectionManager<'_>, report: &mut Report) {
    let own = detour.execution.http_filters();
    for later in detour.later_filters() {
        let is_plain_router = later.is_router() && later.upstream_filters_of_user().is_empty();
        // The Lua filter for gRPC, a body reader, the retry guard and the verdict of `run` serve the filter itself.
        let is_ours = later.mentions(NEEDS_BODY)
            || later.mentions("body_reader")
            || later.is_of_retry_guard()
            || later.writes_verdict();
        if !is_plain_router && !is_ours && !own.iter().any(|filter| does_the_same(*filter, later)) {
            report.error(
                Code::ExecuteFilters,
                (main.path(), later.span()),
                format!(
                    "{} is behind the filter, and not in the execution listener with these settings: a detached request skips it",
                    later.kind()
                ),
                "put it in front of the idempotency filter, or into the execution listener too",
            );
        }
    }
}

/// Two routers may differ in the retry guard.
fn does_the_same(one: HttpFilter<'_>, other: HttpFilter<'_>) -> bool {
    if !(one.is_router() && other.is_router()) {
        return one.has_config_of(other);
    }

    let own_filters = one.upstream_filters_of_user();
    let other_filters = other.upstream_filters_of_user();

    own_filters.len() == other_filters.len()
        && own_filters
            .iter()
            .zip(other_filters)
            .all(|(own, other)| own.has_config_of(other))
}

/// The ways of each virtual host, by its domains.
type Ways = BTreeMap<BTreeSet<String>, Vec<Way>>;

/// A route as far as it concerns detached requests.
struct Way {
    condition: Value,
    effect: Value,
    takes_all: bool,
    span: Span,
}

impl Way {
    fn is_same(&self, other: &Self) -> bool {
        self.condition == other.condition && self.effect == other.effect
    }
}

fn ways(detour: &Detour<'_>, table: &Placed) -> Ways {
    let rules = || detour.config.rules_through_listener();
    let methods: BTreeSet<&str> = rules()
        .flat_map(|rule| &rule.matcher.methods)
        .map(String::as_str)
        .collect();
    let filters = detour.later_filters();
    let mut all = Ways::new();
    detour.walk(table, |visited| {
        let (route, condition) = (visited.route(), visited.route().condition());
        let taken: Vec<&&str> = methods
            .iter()
            .filter(|method| visited.has_method(method))
            .collect();
        let for_filters = filters
            .iter()
            .map(|filter| filter.route_setting(&visited.levels).map(Node::to_json));
        let way = Way {
            condition: json!([condition.without_methods(), taken]),
            effect: json!([
                visited.levels.map(|level| compared(level.to_json())),
                for_filters.collect::<Vec<_>>()
            ]),
            takes_all: condition.takes_every_path() && taken.len() == methods.len(),
            span: route.span(),
        };
        let ways = all
            .entry(visited.host().domains().map(str::to_owned).collect())
            .or_default();
        // A route changes nothing if the one for all paths follows it, and does the same.
        while way.takes_all && ways.last().is_some_and(|last| last.effect == way.effect) {
            ways.pop();
        }
        ways.push(way);
    });
    // A host without such routes answers 404, where another host of the other table may not.
    for host in RouteTable::from(&table.node).virtual_hosts() {
        let hosts = Hosts::new(host.domains());
        if rules().any(|rule| Hosts::from_rule(&rule.matcher.hosts).overlap(&hosts)) {
            let none = Way {
                condition: Value::Null,
                effect: Value::Null,
                takes_all: false,
                span: host.span(),
            };
            all.entry(host.domains().map(str::to_owned).collect())
                .or_insert_with(|| vec![none]);
        }
    }
    all
}

/// A route, its action, a virtual host or a table without what may differ.
fn compared(level: Value) -> Value {
    let Value::Object(members) = level else {
        return level;
    };
    let members = members
        .into_iter()
        .map(|(name, value)| (camel_case(&name), value));
    let kept = members.filter(|(name, _)| !UNCOMPARED.contains(&name.as_str()));
    kept.map(|(name, value)| {
        if name == "route" {
            (name, compared(value))
        } else {
            (name, value)
        }
    })
    .collect()
}
