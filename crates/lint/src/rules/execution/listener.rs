//! Checks the execution listener of detached rules, and the related timeouts.

use std::time::Duration;

use envoy_configuration::ROUTE_SECONDS;
use idempotency::config::{Config, InFlight, Rule};
use idempotency_manifest::{Chain, Filter, Host, Manifest, Node, Placed};

use crate::codes::Code;
use crate::model::lookup::{did_you_mean, endpoint_addresses, http_options, internal_target, protocol_span};
use crate::paths::overlap::RuleSet;
use crate::paths::route_table;
use crate::report::Report;
use crate::rules::redis::link;

const SEE: &str = "compare with envoy/detached.yaml, or print it with `idempotency envoy-snippet`";
const REPORTED: [&str; 3] = [
    "x-idempotency-execution-details",
    "x-idempotency-execution-attempts",
    "x-idempotency-execution-redirected",
];
/// Envoy's default.
const STREAM_IDLE_SECONDS: f64 = 300.0;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    if filter.host == Host::None {
        return;
    }
    let main = filter.chain.and_then(|(chain, _)| manifest.chains.get(chain));
    let waits =
        config.active_rules().filter(|rule| rule.in_flight == InFlight::Wait).map(|rule| rule.wait_timeout);
    if let Some((chain, longest)) = main.zip(waits.max()) {
        check_idle(chain, ("wait_timeout", longest), "the client gets 408 while it waits", report);
    }
    if let Some((chain, longest)) = main.zip(config.longest_execute_timeout()) {
        check_idle(
            chain,
            ("execute_timeout", longest),
            "the client then gets 408 while its execution goes on",
            report,
        );
    }
    let longest = config.rules_through_listener().filter_map(Rule::execute_timeout).max();
    let (Some(longest), Some(name)) = (longest, &config.execute_cluster) else { return };
    let longest = ("execute_timeout", longest);
    let here = (filter.path.as_str(), filter.plugin.span_at("execute_cluster"));
    let Some(cluster) = manifest.cluster(name) else {
        let meant = did_you_mean(name, manifest.clusters.iter().map(Placed::name));
        let message = format!("execute_cluster names {name}, and there is no cluster of that name{meant}");
        report.missing(manifest, Code::ExecuteCluster, here, message, SEE);
        return;
    };
    check_cluster(name, cluster, report);
    let Some(listener) = listener_behind(manifest, name, cluster, report) else { return };
    let at = (listener.path.as_str(), listener.node.span());
    let Some(chain) = manifest.chain_of(listener) else {
        let message = format!("{} has no HTTP connection manager", listener.name());
        report.error(Code::ExecuteListener, at, message, SEE);
        return;
    };
    check_chain(manifest, chain, report);
    if let Some(table) = manifest.routes_of(chain) {
        check_route_timeouts(&table, config, report);
    }
    check_idle(chain, longest, "Envoy then cancels the execution", report);
    if let Some(main) = main {
        check_same_routes(main, chain, report);
    }
}

/// Returns a socket or pipe address in comparable form.
fn address_of(node: &Node) -> Option<String> {
    if let Some(path) = node.at(&["pipe", "path"]).and_then(Node::text) {
        return Some(path.to_owned());
    }
    let socket = node.get("socket_address")?;
    let host = socket.text_of("address")?;
    Some(format!("{host}:{}", socket.get("port_value").and_then(Node::integer)?))
}

/// Finds the cluster's target: an internal listener, or a socket listener for the native module.
fn listener_behind<'a>(
    manifest: &'a Manifest,
    name: &str,
    cluster: &Placed,
    report: &mut Report,
) -> Option<&'a Placed> {
    let (at, found, what) = if let Some((target, span)) = internal_target(&cluster.node) {
        let at = (cluster.path.as_str(), span);
        link::check_extension(manifest, at, report);
        let meant = did_you_mean(target, manifest.listeners.iter().map(Placed::name));
        (
            at,
            manifest.listener(target),
            format!("the internal listener {target}, which does not exist{meant}"),
        )
    } else {
        let address = endpoint_addresses(&cluster.node).find_map(address_of);
        let is_it = |listener: &&Placed| listener.node.get("address").and_then(address_of) == address;
        let found = manifest.listeners.iter().find(is_it).filter(|_| address.is_some());
        ((cluster.path.as_str(), cluster.node.span()), found, "no listener of this file".to_owned())
    };
    if found.is_none() {
        report.missing(manifest, Code::ExecuteListener, at, format!("{name} leads to {what}"), SEE);
    }
    found
}

/// The route must time out first, or the outcome of the execution is unknown.
fn check_route_timeouts(table: &Placed, config: &Config, report: &mut Report) {
    let seconds = |rule: &Rule| rule.execute_timeout().unwrap_or_default().as_secs_f64();
    let shortest = config.rules_through_listener().map(seconds).fold(f64::INFINITY, f64::min);
    let rules = RuleSet::of(config, |rule| rule.execute_timeout().is_some() && !rule.is_direct);
    route_table::walk(&table.node, config, |route| {
        let Some(action) = route.node().get("route") else { return };
        let timeout = action.get("timeout").and_then(Node::seconds).unwrap_or(ROUTE_SECONDS);
        let outlasts = |execution: f64| timeout == 0.0 || timeout >= execution;
        if !outlasts(shortest) {
            return;
        }
        let (overlap, rule) = route.find(&rules, |rule| outlasts(seconds(rule)));
        let limit = rule.map_or_else(
            || format!("{shortest} s"),
            |rule| format!("{} s of rule {}", seconds(rule), rule.name),
        );
        overlap.report(
            report,
            Code::ExecuteTimeout,
            (&table.path, action.span_at(&["timeout"])),
            format!(
                "the route's timeout of {timeout} s is not below the execute_timeout of {limit}: the filter gives \
                 up while the service may still work, and can't tell how it ended"
            ),
            "lower the route's timeout, or raise execute_timeout above it",
        );
    });
}

fn check_cluster(name: &str, placed: &Placed, report: &mut Report) {
    let cluster = &placed.node;
    let options = http_options(cluster);
    let retries = options.and_then(|options| options.get("retry_policy")).map(|policy| policy.span());
    if retries.is_some() || cluster.get("retry_policy").is_some() {
        report.error(
            Code::ExecuteRetries,
            (&placed.path, retries.unwrap_or(cluster.span())),
            format!("{name} has a retry_policy: the callout itself would run a request again"),
            "remove it: retries belong in the routes of the execution listener",
        );
    }
    let http2 = |options: &Node| options.at(&["explicit_http_config", "http2_protocol_options"]).is_some();
    if !options.is_some_and(http2) && cluster.get("http2_protocol_options").is_none() {
        report.warn(
            Code::ExecuteHttp2,
            (&placed.path, protocol_span(cluster)),
            format!(
                "{name} speaks HTTP/1.1: a truncated response is detected only when its connection has closed"
            ),
            "set explicit_http_config: { http2_protocol_options: {} }",
        );
    }
    if cluster.at(&["circuit_breakers", "thresholds"]).is_none() {
        report.warn(
            Code::ExecuteCircuitBreakers,
            (&placed.path, cluster.span_at(&["circuit_breakers"])),
            format!("{name} has Envoy's default circuit breakers, which are too low for requests that wait as long as the service works"),
            "raise max_connections, max_pending_requests and max_requests; limits.detached_bytes bounds what runs",
        );
    }
}

fn check_chain(manifest: &Manifest, chain: &Chain, report: &mut Report) {
    let filters = chain.manager.list("http_filters");
    let index = manifest.chains.iter().position(|other| other.path == chain.path);
    let own = manifest.filters.iter().filter_map(|filter| filter.chain);
    let looping = own.filter(|(chain, _)| Some(*chain) == index).find_map(|(_, place)| filters.get(place));
    if let Some(looping) = looping {
        report.error(
            Code::ExecuteLoop,
            (&chain.path, looping.span()),
            "the execution listener has the idempotency filter in its chain: detached requests are refused before they run",
            "remove it there",
        );
    }
    let first = filters.first();
    let mutations = first
        .and_then(|filter| filter.get("typed_config")?.typed())
        .filter(|(kind, _)| *kind == "HeaderMutation")
        .map_or(&[][..], |(_, typed)| typed.list_at(&["mutations", "response_mutations"]));
    for name in REPORTED {
        let appended = mutations
            .iter()
            .filter_map(|mutation| mutation.get("append"))
            .find(|append| append.at(&["header", "key"]).and_then(Node::text) == Some(name));
        let overwrites = appended
            .is_some_and(|append| append.text_of("append_action") == Some("OVERWRITE_IF_EXISTS_OR_ADD"));
        if !overwrites {
            let headers = mutations.iter().filter_map(|mutation| mutation.at(&["append", "header", "key"]));
            let named =
                |header: &&Node| header.text().is_some_and(|text| !did_you_mean(text, [name]).is_empty());
            let span = headers.clone().find(named).or(first).map_or(chain.manager.span(), |node| node.span());
            report.error(
                Code::ExecuteReport,
                (&chain.path, span),
                format!(
                    "the first filter of the execution listener does not set {name}: the filter can't tell how an execution ended, and every \
                     answer counts as unknown"
                ),
                format!("begin the chain with execution_report; {SEE}"),
            );
        }
    }
}

fn check_idle(chain: &Chain, (name, longest): (&str, Duration), what: &str, report: &mut Report) {
    let idle =
        chain.manager.get("stream_idle_timeout").and_then(Node::seconds).unwrap_or(STREAM_IDLE_SECONDS);
    if idle > 0.0 && idle <= longest.as_secs_f64() {
        report.error(
            Code::StreamIdleTimeout,
            (&chain.path, chain.manager.span_at(&["stream_idle_timeout"])),
            format!(
                "stream_idle_timeout of {idle} s is not above the {name} of {} s: {what}",
                longest.as_secs_f64()
            ),
            format!("raise stream_idle_timeout above every {name}"),
        );
    }
}

fn check_same_routes(main: &Chain, execution: &Chain, report: &mut Report) {
    let hosts = |chain: &Chain| Some(chain.manager.at(&["route_config", "virtual_hosts"])?.to_json());
    if let (Some(main_hosts), Some(own)) = (hosts(main), hosts(execution))
        && main_hosts != own
    {
        report.warn(
            Code::ExecuteRoutes,
            (&execution.path, execution.manager.span_at(&["route_config", "virtual_hosts"])),
            "the execution listener's routes are not those of the main listener: a detached request may go elsewhere than an inline one",
            "use one table for both (a YAML alias, or RDS)",
        );
    }
}
