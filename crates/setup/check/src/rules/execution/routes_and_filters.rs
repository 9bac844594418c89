//! Checks that a detached request meets the filters and the routes that an inline one would.

use std::collections::{BTreeMap, BTreeSet};

use envoy_model::envoy::{
    ConnectionManager, FilterPosition, HttpFilter, Levels, MoveTo, RouteTable,
};
use envoy_model::paths::overlap::Overlap;
use envoy_model::paths::trie::Hosts;
use envoy_yaml::{Node, NodeAtPath, Span};
use idempotency::config::camel_case;
use serde_json::{Map, Value, json};

use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::ListenerPair;

/// Settings that decide neither who the caller is nor what they reach, and the lists that are
/// compared by their items.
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

/// Reports the filters that the execution listener lacks, and the first route in which it differs
/// from the clients' listener.
pub fn check(pair: &ListenerPair<'_>, report: &mut Report) {
    let Some(FilterPosition { manager: main, .. }) = pair.main else {
        return;
    };
    check_filters(pair, main, report);

    // `copies` compares those.
    if pair.execution.pinned_routes().is_some() {
        return;
    }

    let main_table = main.routes(pair.manifest);
    let execution_table = pair.execution.routes(pair.manifest);
    let (Some(main_table), Some(execution_table)) = (main_table, execution_table) else {
        check_route_source(pair, main, report);
        return;
    };

    let main_routes = routes_by_host(pair, &main_table);
    let execution_routes = routes_by_host(pair, &execution_table);
    let at = if let Some(span) = first_unmatched(&main_routes, &execution_routes) {
        (main_table.path.as_str(), span)
    } else if let Some(span) = first_unmatched(&execution_routes, &main_routes) {
        (execution_table.path.as_str(), span)
    } else {
        return;
    };

    let listener = main
        .listener()
        .map(|listener| listener.name())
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

/// Reports that the two listeners get their routes from different sources. That is all that can be
/// compared if the files lack one of the tables.
fn check_route_source(pair: &ListenerPair<'_>, main: ConnectionManager<'_>, report: &mut Report) {
    if main.is_bare_list() || main.has_route_source_of(pair.execution) {
        return;
    }

    let overlap = if pair.manifest.is_closed {
        Overlap::Yes
    } else {
        Overlap::Maybe("the files don't have both tables".to_owned())
    };
    let at = (main.path(), main.route_source_span());
    let message = "the execution listener has its routes from elsewhere, so a detached request may reach what this listener denies";
    report.add_if_covered(&overlap, Code::ExecuteRoutes, at, message, ADVICE);
}

/// The first of `routes` that `counterparts` lacks at the same position of the same host.
fn first_unmatched(routes: &RoutesByHost, counterparts: &RoutesByHost) -> Option<Span> {
    for (domains, host_routes) in routes {
        for (index, route) in host_routes.iter().enumerate() {
            let counterpart = counterparts
                .get(domains)
                .and_then(|routes| routes.get(index));
            if !counterpart.is_some_and(|counterpart| counterpart.is_same(route)) {
                return Some(route.span);
            }
        }
    }

    None
}

/// Reports each filter behind the idempotency filter that the execution listener doesn't have with
/// the same settings.
fn check_filters(pair: &ListenerPair<'_>, main: ConnectionManager<'_>, report: &mut Report) {
    const ADVICE: &str = "put it in front of the idempotency filter, or into the execution listener too. If \
        `protect` or `--into` wrote this file, add it to your original file instead, and generate the file again";
    let execution_filters = pair.execution.http_filters();

    for later in pair.later_filters() {
        let is_plain_router = later.is_router() && later.upstream_filters_of_user().is_empty();

        if !is_plain_router
            && !later.is_generated()
            && !execution_filters
                .iter()
                .any(|filter| has_same_config(*filter, later))
        {
            report.error(
                Code::ExecuteFilters,
                (main.path(), later.span()),
                format!(
                    "{} is behind the filter, and not in the execution listener with these settings: a detached request skips it",
                    later.kind()
                ),
                match pair.main {
                    Some(main) => main.advise_move(ADVICE, later, MoveTo::OtherSide),
                    None => ADVICE.to_owned(),
                },
            );
        }
    }
}

/// Whether two filters have the same configuration. Of two routers, only the user's upstream
/// filters are compared, since they may differ in the retry guard.
pub(super) fn has_same_config(left: HttpFilter<'_>, right: HttpFilter<'_>) -> bool {
    if !(left.is_router() && right.is_router()) {
        return left.has_config_of(right);
    }

    let left_filters = left.upstream_filters_of_user();
    let right_filters = right.upstream_filters_of_user();

    left_filters.len() == right_filters.len()
        && left_filters
            .iter()
            .zip(right_filters)
            .all(|(left, right)| left.has_config_of(right))
}

/// The routes of each virtual host, by its domains.
type RoutesByHost = BTreeMap<BTreeSet<String>, Vec<ComparedRoute>>;

/// A route as far as it concerns detached requests.
struct ComparedRoute {
    condition: Value,
    effect: Value,
    takes_all: bool,
    span: Span,
}

impl ComparedRoute {
    fn is_same(&self, other: &Self) -> bool {
        self.condition == other.condition && self.effect == other.effect
    }
}

/// Collects the routes that detached requests may take, in a form that can be compared.
fn routes_by_host(pair: &ListenerPair<'_>, table: &NodeAtPath) -> RoutesByHost {
    let methods: BTreeSet<&str> = pair
        .config
        .rules_through_listener()
        .flat_map(|rule| rule.methods())
        .map(String::as_str)
        .collect();
    let filters = pair.later_filters();

    let mut by_host = RoutesByHost::new();
    pair.walk_covered(table, |visited| {
        let route = visited.route();
        let condition = route.condition();
        let taken: Vec<&&str> = methods
            .iter()
            .filter(|method| visited.has_method(method))
            .collect();

        let compared_route = ComparedRoute {
            condition: json!([condition.without_methods(), taken]),
            effect: route_effect(&visited.levels, &filters),
            takes_all: condition.takes_every_path() && taken.len() == methods.len(),
            span: route.span(),
        };

        let domains = visited.host().domains().map(str::to_owned).collect();
        push_route(by_host.entry(domains).or_default(), compared_route);
    });

    add_hosts_without_routes(pair, table, &mut by_host);
    by_host
}

/// Appends a route. A catch-all route replaces those right before it that have the same effect,
/// since they are redundant.
fn push_route(routes: &mut Vec<ComparedRoute>, route: ComparedRoute) {
    while route.takes_all
        && routes
            .last()
            .is_some_and(|last| last.effect == route.effect)
    {
        routes.pop();
    }
    routes.push(route);
}

/// Adds a placeholder for each host of the rules that has no route for detached requests. Such a
/// host answers them with 404, while the other table may pass them to a different host.
fn add_hosts_without_routes(
    pair: &ListenerPair<'_>,
    table: &NodeAtPath,
    by_host: &mut RoutesByHost,
) {
    for host in RouteTable::from(&table.node).virtual_hosts() {
        let hosts = Hosts::new(host.domains());
        let mut rules = pair.config.rules_through_listener();
        if rules.any(|rule| Hosts::from_rule(&rule.matcher.hosts).overlap(&hosts)) {
            let placeholder = ComparedRoute {
                condition: Value::Null,
                effect: Value::Null,
                takes_all: false,
                span: host.span(),
            };
            by_host
                .entry(host.domains().map(str::to_owned).collect())
                .or_insert_with(|| vec![placeholder]);
        }
    }
}

/// What a route does with a request, in a form that can be compared: the settings of its three
/// levels, and then what these set for each of the filters.
pub fn route_effect(levels: &Levels<'_>, filters: &[HttpFilter<'_>]) -> Value {
    let settings = levels.map(comparable_settings);
    let for_filters: Vec<_> = filters
        .iter()
        .map(|filter| filter.route_setting(levels).map(Node::to_json))
        .collect();

    json!([settings, for_filters])
}

/// The JSON of a route, its action, a virtual host or a table, without the `UNCOMPARED` settings.
fn comparable_settings(level: &Node) -> Value {
    if level.members().is_empty() {
        return level.to_json();
    }

    let mut settings = Map::new();
    for (name, value) in level.members() {
        let name = camel_case(name);
        if name == "route" {
            settings.insert(name, comparable_settings(value));
        } else if !UNCOMPARED.contains(&name.as_str()) {
            settings.insert(name, value.to_json());
        }
    }

    Value::Object(settings)
}
