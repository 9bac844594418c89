//! Checks the execution listener of detached rules, and the related timeouts.

use std::collections::HashMap;
use std::ptr;
use std::time::Duration;

use envoy_model::envoy::{Cluster, ConnectionManager, Field, HttpFilter, Listener};
use envoy_model::execution::ExecutionTarget;
use envoy_model::paths::overlap::Overlap;
use envoy_templates::blocks::covers_custom_method;
use envoy_templates::max_client_wait;
use envoy_yaml::{Filter, Host, Manifest, Node, NodeAtPath};
use idempotency::config::{Config, InFlight, Rule};
use idempotency::http::retry_guard;

use super::{context, copies, routes_and_filters};
use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy::routes;
use crate::rules::listener_pair::{ExecutionRoutes, ListenerPair};
use crate::rules::redis::link;
use crate::spelling::did_you_mean;

const SEE: &str = "compare with envoy/detached.yaml, or print it with `idempotency envoy-snippet`";
const REPORT_HEADERS: [&str; 3] = [
    "x-idempotency-execution-details",
    "x-idempotency-execution-attempts",
    "x-idempotency-execution-redirected",
];

/// The routes of the execution listeners that earlier filters use, by their connection manager.
pub type KnownRoutes<'m> = HashMap<*const Node, ExecutionRoutes<'m>>;

/// Checks the timeouts of the clients' listener. Then checks the execution listener of
/// `execute_cluster`, and those of `execute_else`.
pub fn check<'m>(
    manifest: &'m Manifest,
    filter: &Filter,
    config: &Config,
    known: &mut KnownRoutes<'m>,
    report: &mut Report,
) {
    if filter.host == Host::None {
        return;
    }

    if let Some(main) = ConnectionManager::containing(manifest, filter) {
        check_client_timeouts(main, config, report);
    }

    for target in ExecutionTarget::all(config) {
        check_target(manifest, filter, config, &target, known, report);
    }
}

/// Follows a cluster to its execution listener, and checks the cluster, the listener and its
/// routes.
fn check_target<'m>(
    manifest: &'m Manifest,
    filter: &Filter,
    config: &Config,
    target: &ExecutionTarget<'_>,
    known: &mut KnownRoutes<'m>,
    report: &mut Report,
) {
    let name = target.cluster;
    let setting = &target.setting;

    let here = (filter.path.as_str(), filter.plugin.span_at(setting));
    let Some(cluster) = Cluster::named(manifest, name) else {
        let meant = did_you_mean(name, Cluster::all(manifest).map(Cluster::name));
        let message =
            format!("{setting} names {name}, and there is no cluster of that name{meant}");
        report.add_missing(manifest, Code::ExecuteCluster, here, message, SEE);
        return;
    };
    check_cluster(name, cluster, report);

    let Some(listener) = find_listener_or_report(manifest, target, cluster, report) else {
        return;
    };

    let at = (listener.path(), listener.span());
    let Some(manager) = ConnectionManager::from_listener(manifest, listener) else {
        let message = format!("{} has no HTTP connection manager", listener.name());
        report.error(Code::ExecuteListener, at, message, SEE);
        return;
    };
    check_loop(manifest, manager, report);
    check_report_headers(manager, report);
    if cluster.speaks_only_http1() {
        check_methods(manager, config, report);
    }

    let routes = known
        .entry(ptr::from_ref(manager.node()))
        .or_insert_with(|| ExecutionRoutes::new(manifest, manager));

    // One configuration may serve several chains, each with an execution listener for its routes.
    let pair = ListenerPair::new(manifest, filter, config, manager, routes, target.conditions);
    if pair.main.is_some_and(|main| target.excludes(main.manager)) {
        return;
    }
    check_tables(&pair, filter, report);

    let longest = config
        .rules_through_listener()
        .filter_map(Rule::execute_timeout)
        .max()
        .unwrap_or_default();
    check_stream_idle_timeout(
        manager,
        "execute_timeout",
        longest,
        "Envoy then cancels the execution",
        report,
    );
    routes_and_filters::check(&pair, report);
    copies::check(&pair, report);
    context::check(&pair, report);
}

/// Checks each route table of the execution listener.
fn check_tables(pair: &ListenerPair<'_>, filter: &Filter, report: &mut Report) {
    for table in &pair.routes.tables {
        check_route_timeouts(table, pair, report);
        routes::check_execution_table(pair, filter, table, report);
    }
}

/// Reports a `stream_idle_timeout` that ends a client's stream while the filter lets it wait.
fn check_client_timeouts(main: ConnectionManager<'_>, config: &Config, report: &mut Report) {
    let longest_wait = config
        .active_rules()
        .filter(|rule| rule.in_flight == InFlight::Wait)
        .map(|rule| rule.wait_timeout)
        .max();
    if let Some(longest) = longest_wait {
        let effect = "the client gets 504 or 408 while it waits";
        check_stream_idle_timeout(main, "wait_timeout", longest, effect, report);
    }

    if let Some((longest, setting)) = max_client_wait(config) {
        let effect = "the client then gets 504 or 408 while its execution goes on";
        check_stream_idle_timeout(main, setting, longest, effect, report);
    }
}

/// Finds the cluster's target: an internal listener, or a socket listener for the native module.
/// Reports if it is missing, or if the bootstrap lacks the extension for internal listeners.
fn find_listener_or_report<'a>(
    manifest: &'a Manifest,
    target: &ExecutionTarget<'_>,
    cluster: Cluster<'_>,
    report: &mut Report,
) -> Option<Listener<'a>> {
    let name = target.cluster;
    if let Some((target, span)) = cluster.internal_target() {
        let at = (cluster.path(), span);
        link::check_extension(manifest, at, report);

        let listener = Listener::named(manifest, target);
        if listener.is_none() {
            let meant = did_you_mean(target, Listener::all(manifest).map(Listener::name));
            let message = format!(
                "{name} leads to the internal listener {target}, which does not exist{meant}"
            );
            report.add_missing(manifest, Code::ExecuteListener, at, message, SEE);
        }
        return listener;
    }

    let listener = target.listener(manifest);
    if listener.is_none() {
        let at = (cluster.path(), cluster.span());
        let message = format!("{name} leads to no listener of this file");
        report.add_missing(manifest, Code::ExecuteListener, at, message, SEE);
    }
    listener
}

/// Reports the routes of the execution listener whose timeout is not below the longest
/// `execute_timeout` of their rules. Only a route that times out first can report how far the
/// execution got.
fn check_route_timeouts(table: &NodeAtPath, pair: &ListenerPair<'_>, report: &mut Report) {
    let ListenerPair { config, rules, .. } = pair;
    let seconds = |rule: &Rule| rule.execute_timeout().unwrap_or_default().as_secs_f64();
    let shortest = config
        .rules_through_listener()
        .map(seconds)
        .fold(f64::INFINITY, f64::min);

    pair.walk_execution(table, |visited| {
        let Some(action) = visited.route().action() else {
            return;
        };

        let Field {
            value: timeout,
            span,
            ..
        } = action.timeout_seconds();
        // To Envoy, a timeout of zero means none.
        let outlasts = |execution: f64| timeout == 0.0 || timeout >= execution;
        // An execution listener in a mesh may copy Istio's routes, which have no timeout and serve
        // all rules. That is not reported.
        let is_copied_from_istio =
            timeout == 0.0 && pair.main.is_none() && !pair.conditions.is_empty();
        if !outlasts(shortest) || is_copied_from_istio {
            return;
        }

        let (overlap, rule) = visited.find(rules, |rule| outlasts(seconds(rule)));
        let (overlap_of_longer, _) = visited.find(rules, |rule| !outlasts(seconds(rule)));
        let serves_longer_rule = match overlap_of_longer {
            Overlap::Yes => true,
            Overlap::Maybe(_) => overlap != Overlap::Yes,
            Overlap::No => false,
        };
        if serves_longer_rule {
            return;
        }

        let limit = rule.map_or_else(
            || format!("{shortest} s"),
            |rule| format!("{} s of rule {}", seconds(rule), rule.name),
        );
        report.add_if_covered(&overlap,
            Code::ExecuteTimeout,
            (&table.path, span),
            format!(
                "the route's timeout of {timeout} s is not below the execute_timeout of {limit}: the filter gives \
                 up while the service may still work, and can't tell how it ended"
            ),
            "raise execute_timeout above it, or lower the route's timeout in the execution listener",
        );
    });
}

/// Reports retries, shared connections and default circuit breakers in the execution cluster.
fn check_cluster(name: &str, cluster: Cluster<'_>, report: &mut Report) {
    let retries = cluster.retry_policy().map(|policy| policy.span());
    if retries.is_some() || cluster.has_misplaced_retry_policy() {
        report.error(
            Code::ExecuteRetries,
            (cluster.path(), retries.unwrap_or(cluster.span())),
            format!("{name} has a retry_policy: the callout itself would run a request again"),
            "remove it: retries belong in the routes of the execution listener",
        );
    }

    if !cluster.shares_no_connection() {
        let harm = if cluster.speaks_only_http1() {
            "a request that meets a closing connection has an unknown outcome"
        } else {
            "one malformed request or response can fail the running requests of all other callers"
        };
        report.warn(
            Code::ExecuteHttp2,
            (cluster.path(), cluster.connection_options_span()),
            format!("the requests to {name} share connections: {harm}"),
            "generate the execution listener and its cluster again, or take both from envoy/detached.yaml",
        );
    }

    let has_breakers = cluster.has_circuit_breakers();
    if !has_breakers.value {
        report.warn(
            Code::ExecuteCircuitBreakers,
            (cluster.path(), has_breakers.span),
            format!("{name} has Envoy's default circuit breakers, which are too low for requests that wait as long as the service works"),
            "raise max_connections, max_pending_requests and max_requests; limits.detached_bytes bounds what runs",
        );
    }
}

fn check_methods(manager: ConnectionManager<'_>, config: &Config, report: &mut Report) {
    let allowed = manager.allows_custom_methods();

    if covers_custom_method(config) && !allowed.value {
        report.warn(
            Code::ExecuteListener,
            (manager.path(), allowed.span),
            "a detached rule has a method that the execution listener refuses: its key is blocked although nothing ran",
            "set allow_custom_methods: true in that listener's http_protocol_options",
        );
    }
}

/// Reports an idempotency filter in the execution listener's own chain.
fn check_loop(manifest: &Manifest, manager: ConnectionManager<'_>, report: &mut Report) {
    let filters = manager.http_filters();
    let index = manifest
        .chains
        .iter()
        .position(|chain| chain.path == manager.path());
    let positions = manifest.filters.iter().filter_map(|filter| filter.chain);
    let looping = positions
        .filter(|(chain, _)| Some(*chain) == index)
        .find_map(|(_, position)| filters.get(position));

    if let Some(looping) = looping {
        report.error(
            Code::ExecuteLoop,
            (manager.path(), looping.span()),
            "the execution listener has the idempotency filter in its chain: detached requests are refused before they run",
            "remove it there",
        );
    }
}

/// Reports each of `REPORT_HEADERS` that the first filter of the execution listener doesn't set.
/// They tell the idempotency filter how an execution ended.
fn check_report_headers(manager: ConnectionManager<'_>, report: &mut Report) {
    let first = manager.http_filters().first().copied();
    let mutation = first.filter(|entry| entry.is_header_mutation());
    let mut added: Vec<_> = mutation
        .into_iter()
        .flat_map(HttpFilter::added_response_headers)
        .collect();
    // The retry guard's entries only correct some values, so they don't count as setting a header.
    added.retain(|header| !header.value().contains(retry_guard::NAMESPACE));

    for name in REPORT_HEADERS {
        let header = added.iter().find(|header| {
            header
                .name()
                .is_some_and(|(added_name, _)| added_name == name)
        });
        if header.is_some_and(|header| header.overwrites()) {
            continue;
        }

        let mut names = added.iter().filter_map(|header| header.name());
        let similar = names.find(|(added_name, _)| !did_you_mean(added_name, [name]).is_empty());
        let span = similar
            .map(|(_, span)| span)
            .or(first.map(HttpFilter::span))
            .unwrap_or(manager.span());
        report.error(
            Code::ExecuteReport,
            (manager.path(), span),
            format!(
                "the first filter of the execution listener does not set {name}: the filter can't tell how an execution ended, and every \
                 answer counts as unknown"
            ),
            format!("begin the chain with execution_report; {SEE}"),
        );
    }
}

/// Reports a `stream_idle_timeout` that is not above `longest`, the value of the setting `name`.
fn check_stream_idle_timeout(
    manager: ConnectionManager<'_>,
    name: &str,
    longest: Duration,
    effect: &str,
    report: &mut Report,
) {
    let Field {
        value: idle, span, ..
    } = manager.stream_idle_seconds();
    if idle > 0.0 && idle <= longest.as_secs_f64() {
        report.error(
            Code::StreamIdleTimeout,
            (manager.path(), span),
            format!(
                "stream_idle_timeout of {idle} s is not above the {name} of {} s: {effect}",
                longest.as_secs_f64()
            ),
            format!("raise stream_idle_timeout above every {name}"),
        );
    }
}
