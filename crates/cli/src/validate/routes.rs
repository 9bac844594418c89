//! Checks retries, hedging and mirroring, which copy a request behind the filter.

use std::rc::Rc;

use idempotency::config::{Config, HostPattern, Mode, PathMatcher, Rule};

use super::mesh_routes::{
    SAFE_RETRIES, check_http_route, check_traffic_policy, check_virtual_service, mirrored,
};
use super::{Report, active, http_options, istio};
use crate::manifest::{Filter, Manifest, Node};

const SAFE: &str = "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set \
                    trust_route_retries: true";

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let chain = filter.chain.and_then(|(chain, _)| manifest.chains.get(chain));
    if let Some(table) = chain.and_then(|chain| manifest.routes_of(chain)) {
        check_table(&table.node, &table.path, manifest, (filter, config), report);
    } else {
        let is_behind_routes = istio::is_in_servers_sidecar(manifest, filter);
        for table in &manifest.routes {
            match table.node.text_of("kind") {
                Some("VirtualService" | "HTTPRoute") if is_behind_routes => {}
                Some("VirtualService") => check_virtual_service(&table.node, &table.path, report),
                Some("HTTPRoute") => check_http_route(&table.node, &table.path, report),
                Some("BackendTrafficPolicy") => check_traffic_policy(&table.node, &table.path, report),
                Some(_) | None => {
                    let is_another_chains =
                        manifest.chains.iter().any(|chain| table.path.starts_with(&chain.path));
                    if !is_another_chains {
                        let value = table.node.at(&["patch", "value"]).unwrap_or(&table.node);
                        check_table(value, &table.path, manifest, (filter, config), report);
                    }
                }
            }
        }
    }
}

/// Checks a route configuration, virtual host or route.
fn check_table(
    table: &Node,
    path: &str,
    manifest: &Manifest,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    for (index, host) in table.list("virtual_hosts").iter().enumerate() {
        check_table(host, &format!("{path}.virtual_hosts[{index}]"), manifest, (filter, config), report);
    }
    let hosts_own = |setting: &str| table.get(setting);
    for (index, route) in table.list("routes").iter().enumerate() {
        let path = format!("{path}.routes[{index}]");
        check_route(route, &path, &hosts_own, manifest, (filter, config), report);
    }
    if table.get("route").is_some() && table.get("match").is_some() {
        check_route(table, path, &|_| None, manifest, (filter, config), report);
    }
    if table.get("routes").is_none()
        && table.get("virtual_hosts").is_none()
        && table.get("match").is_none()
        && let Some(policy) = table.get("retry_policy").or_else(|| table.at(&["route", "retry_policy"]))
    {
        check_retries(policy, path, (filter, config), report);
    }
}

fn check_route<'a>(
    route: &'a Node,
    path: &str,
    hosts_own: &dyn Fn(&str) -> Option<&'a Node>,
    manifest: &Manifest,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let Some(action) = route.get("route") else { return };
    let metadata = metadata(route);
    if metadata.is_some() && !config.route_metadata {
        report.error(
            "route-rule",
            (path, route.line_at(&["metadata", "filter_metadata", "idempotency"])),
            "the filter ignores this route's metadata, because route_metadata is false",
            "remove route_metadata from the filter's configuration",
        );
    }
    if is_off(route) {
        return;
    }
    if let Some(name) = named_rule(route)
        && !config.rules.iter().any(|rule| rule.name == name)
    {
        report.error(
            "route-rule",
            (path, route.line_at(&["metadata", "filter_metadata", "idempotency", "rule"])),
            format!(
                "the route names the rule {name}, which does not exist: its requests are refused with 500"
            ),
            "name one of the configuration's rules",
        );
    }
    if metadata.is_none() && !active(config).any(|rule| may_cover(rule, route)) {
        return;
    }
    let setting = |name: &str| action.get(name).or_else(|| hosts_own(name));
    if let Some(policy) = setting("retry_policy") {
        check_retries(policy, path, (filter, config), report);
    }
    if let Some(hedge) = setting("hedge_policy")
        && (hedge.flag("hedge_on_per_try_timeout") || hedge.get("initial_requests").is_some())
    {
        report.error(
            "hedging",
            (path, hedge.line),
            "hedging sends a second request while the first still runs: both execute under one claim",
            "take hedge_policy out of covered routes",
        );
    }
    if let Some(mirrors) = setting("request_mirror_policies")
        && !mirrors.items().is_empty()
    {
        mirrored(path, mirrors.line, report);
    }
    for name in target_clusters(action) {
        let Some(cluster) = manifest.cluster(name) else { continue };
        let options = http_options(&cluster.node);
        if let Some(policy) = options.and_then(|options| options.get("retry_policy")) {
            check_retries(policy, &cluster.path, (filter, config), report);
        }
        let is_http2 = options
            .is_some_and(|options| options.at(&["explicit_http_config", "http2_protocol_options"]).is_some());
        let closes = |options: &Node| options.at(&["common_http_protocol_options", "idle_timeout"]).is_some();
        if !is_http2 && !options.is_some_and(closes) {
            report.warn(
                "idle-connections",
                (
                    &cluster.path,
                    options.map_or(cluster.node.line, |it| it.line_at(&["common_http_protocol_options"])),
                ),
                format!(
                    "Envoy keeps idle connections to {name} for an hour: if the service closes one as a request arrives, it is \
                     unknown whether the request ran"
                ),
                "set common_http_protocol_options.idle_timeout below the service's own (docs/limits.md)",
            );
        }
    }
}

fn target_clusters(action: &Node) -> impl Iterator<Item = &str> {
    let weighted = action.list_at(&["weighted_clusters", "clusters"]);
    action.text_of("cluster").into_iter().chain(weighted.iter().filter_map(|cluster| cluster.text_of("name")))
}

/// Whether the chain's whole table is known, and has no route for the requests of a rule.
pub fn leads_nowhere(manifest: &Manifest, filter: &Filter, rule: &Rule) -> bool {
    let chain = filter.chain.and_then(|(chain, _)| manifest.chains.get(chain));
    let Some(table) = chain.and_then(|chain| manifest.routes_of(chain)) else { return false };
    let hosts = table.node.list("virtual_hosts");
    let takes_host = |host: &Node| {
        let domains = host.list("domains").iter().filter_map(Node::text);
        rule.matcher.hosts.is_empty()
            || domains.clone().any(|domain| rule.matcher.hosts.iter().any(|one| may_be(one, domain)))
    };
    let names_rule = |route: &Node| named_rule(route) == Some(&rule.name);
    !hosts.is_empty()
        && !hosts.iter().any(|host| {
            let routes = host.list("routes");
            routes.iter().any(names_rule)
                || (takes_host(host) && routes.iter().any(|route| may_cover(rule, route)))
        })
}

/// Whether a host can match the pattern of a rule and a domain of a virtual host.
fn may_be(pattern: &HostPattern, domain: &str) -> bool {
    let domain = domain.to_ascii_lowercase();
    let domain = domain.split(':').next().unwrap_or_default();
    match pattern {
        HostPattern::Any => true,
        HostPattern::Exact(host) => {
            let host = host.split(':').next().unwrap_or_default();
            domain == host
                || domain.strip_prefix('*').is_some_and(|end| host.ends_with(end))
                || domain.strip_suffix('*').is_some_and(|begin| host.starts_with(begin))
        }
        HostPattern::Suffix(end) => {
            domain.ends_with(end.as_str())
                || domain.ends_with('*')
                || domain.strip_prefix('*').is_some_and(|other| end.ends_with(other))
        }
    }
}

/// Whether a rule can apply on the route, by the route's metadata or by its own `match`.
pub fn applies(rule: &Rule, route: &Node) -> bool {
    !is_off(route) && named_rule(route).map_or_else(|| may_cover(rule, route), |name| rule.name == name)
}

fn metadata(route: &Node) -> Option<&Node> {
    route.at(&["metadata", "filter_metadata", "idempotency"])
}

/// Envoy's YAML reads the key `off` as `false`.
fn is_off(route: &Node) -> bool {
    metadata(route).is_some_and(|metadata| metadata.flag("off") || metadata.flag("false"))
}

fn named_rule(route: &Node) -> Option<&str> {
    metadata(route)?.text_of("rule")
}

/// Whether a rule can cover a request on the route. Returns `true` if unknown.
pub fn may_cover(rule: &Rule, route: &Node) -> bool {
    let Some(condition) = route.get("match") else { return true };
    let paths = ["path", "prefix", "path_separated_prefix"].map(|name| condition.text_of(name));
    let Some(route_path) = paths.into_iter().flatten().next() else { return true };
    let route_is_exact = condition.text_of("path").is_some();
    match &rule.matcher.path {
        PathMatcher::Any => true,
        PathMatcher::Regex(regex) => !route_is_exact || regex.is_match(route_path),
        PathMatcher::Exact(exact) if route_is_exact => exact == route_path,
        PathMatcher::Exact(exact) => exact.starts_with(route_path),
        PathMatcher::Prefix(prefix) if route_is_exact => route_path.starts_with(prefix.as_str()),
        PathMatcher::Prefix(prefix) => {
            prefix.starts_with(route_path) || route_path.starts_with(prefix.as_str())
        }
    }
}

fn check_retries(policy: &Node, path: &str, (filter, config): (&Filter, &Config), report: &mut Report) {
    let at = (path, policy.line_at(&["retry_on"]));
    let retry_on = policy.text_of("retry_on").unwrap_or_default();
    let unsafe_ones: Vec<&str> = retry_on
        .split(',')
        .map(str::trim)
        .filter(|one| !one.is_empty() && !SAFE_RETRIES.contains(one))
        .collect();
    let distrusts = |rule: &Rc<Rule>| rule.mode != Mode::Off && !rule.trust_route_retries;
    let distrusting = config.rules.iter().position(distrusts);
    let retries = policy.get("num_retries").and_then(Node::integer) != Some(0);
    if retries && !unsafe_ones.is_empty() {
        report.error(
            "route-retries",
            at,
            format!(
                "retry_on: {} may send a request again that the service has executed",
                unsafe_ones.join(",")
            ),
            SAFE,
        );
    } else if let Some(rule) = distrusting.filter(|_| retries && !retry_on.is_empty()) {
        report.warn(
            "trust-route-retries",
            (&filter.path, filter.plugin.setting_line(rule, "trust_route_retries")),
            "these retries are safe, but a rule does not trust them: a failure after more than one attempt is retained although nothing ran",
            "set trust_route_retries: true, and keep retry_on as it is",
        );
    }
    if retries && policy.get("per_try_timeout").is_some() {
        report.warn(
            "route-retries",
            (path, policy.line_at(&["per_try_timeout"])),
            "per_try_timeout gives up a try that may be executing; with retries of resets or hedging it is run again",
            "take per_try_timeout out of covered routes",
        );
    }
}
