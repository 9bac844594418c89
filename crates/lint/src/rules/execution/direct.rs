//! Checks what a direct execution skips, and what would let a client steer it or mislead the service.

use idempotency::config::{Config, Mode};
use idempotency_manifest::{Chain, Filter, Host, Manifest, Node, Span};

use crate::codes::Code;
use crate::model::lookup::http_options;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, entry_of};
use crate::report::Report;
use crate::rules::envoy::reroute;
use crate::rules::mesh::routes::{http_rule_may_take, istio_route_may_take};

const USE_LISTENER: &str = "remove it, or use \"execution\": \"detached\", whose listener has the routes";
const REMOVE_INTERNAL: &str =
    "remove the header in the cluster's http_filters, as docs/detached.md#direct-execution shows";

/// Settings of a route's action, or of a weighted cluster, that change the request or where it goes.
const ACTIONS: [&str; 13] = [
    "prefix_rewrite",
    "regex_rewrite",
    "path_rewrite",
    "path_rewrite_policy",
    "host_rewrite",
    "host_rewrite_literal",
    "host_rewrite_header",
    "host_rewrite_path_regex",
    "auto_host_rewrite",
    "append_x_forwarded_host",
    "internal_redirect_policy",
    "metadata_match",
    "hash_policy",
];
/// Settings of a route configuration, a virtual host, a route or a weighted cluster.
const HEADER_CHANGES: [&str; 4] = [
    "request_headers_to_add",
    "request_headers_to_remove",
    "response_headers_to_add",
    "response_headers_to_remove",
];
/// Settings by which a request chooses among clusters.
const CLUSTER_CHOICES: [&str; 4] =
    ["cluster_header", "header_name", "cluster_specifier_plugin", "inline_cluster_specifier_plugin"];
/// Extensions of a cluster that take the host from the request. Envoy hashes the `Host` header of a Wasm callout.
const HOST_CHOICES: [&str; 5] =
    ["original_dst", "dynamic_forward_proxy", "override_host", "ring_hash", "maglev"];

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(index) = config.rules.iter().position(|rule| rule.is_direct && rule.mode != Mode::Off) else {
        return;
    };
    let at = (filter.path.as_str(), filter.plugin.setting_span(index, "execution"));
    if filter.is_native {
        report.warn(
            Code::DirectCaller,
            at,
            "Envoy appends its own address to x-forwarded-for of a native module's requests, and no setting prevents that",
            "let the service read the caller from x-envoy-external-address, or use the Wasm module",
        );
    }
    if let Some(prefix) = &manifest.header_prefix {
        report.error(
            Code::DirectPrefix,
            (&prefix.path, prefix.node.span()),
            "with a header_prefix, the filter recognises neither the service's responses nor the headers that ask for retries",
            "remove it, or use another execution",
        );
    }
    let (rules, entry) = (&RuleSet::of(config, |rule| rule.is_direct), entry_of(manifest, filter));
    let mut check = Check { manifest, config, rules, entry, overlap: Overlap::Yes, report };
    let chain = filter.chain.and_then(|(chain, place)| Some((manifest.chains.get(chain)?, place)));
    if let Some((chain, place)) = chain {
        check.later_filters(chain, place);
        check.earlier_filters(filter, chain, place);
    }
    if let Some(table) = chain.and_then(|(chain, _)| manifest.routes_of(chain)) {
        check.table(&table.node, &table.path);
        return;
    }
    check.separate_routes();
    let what = if filter.host == Host::None {
        "this is a plugin configuration"
    } else {
        "Envoy's routes are not in this file"
    };
    report.warn(
        Code::DirectUnchecked,
        at,
        format!(
            "{what}, so detached_direct is not fully checked: it skips rewrites, header changes and later filters, a \
             retry_policy of the cluster would run a request again, and the service gets x-envoy-internal: true unless its cluster removes that"
        ),
        "validate the whole configuration of Envoy, or check it against docs/detached.md#direct-execution",
    );
}

struct Check<'a> {
    manifest: &'a Manifest,
    config: &'a Config,
    /// The direct rules.
    rules: &'a RuleSet<'a>,
    /// The filter in its chain.
    entry: Option<&'a Node>,
    /// Whether direct executions meet the part that is being checked.
    overlap: Overlap,
    report: &'a mut Report,
}

impl Check<'_> {
    fn later_filters(&mut self, chain: &Chain, place: usize) {
        for (kind, span) in chain.kinds().iter().skip(place + 1).filter(|(kind, _)| !is_router(kind)) {
            self.report.error(
                Code::DirectFilters,
                (&chain.path, *span),
                format!("{kind} is behind the filter: a direct execution reaches the service without passing it"),
                "put it before the idempotency filter, or use \"execution\": \"detached\" with it in the execution listener",
            );
        }
        let router = chain.manager.list("http_filters").last().and_then(settings_of);
        if let Some(router) = router {
            self.skipped(router, &["upstream_http_filters"], &chain.path);
        }
    }

    fn earlier_filters(&mut self, filter: &Filter, chain: &Chain, place: usize) {
        for (kind, span) in reroute::unnoticed(self.manifest, filter, chain, place) {
            self.report.error(
                Code::DirectRoute,
                (&chain.path, span),
                format!("{kind} can change the route, and the Wasm module would still see the cluster of the first one"),
                reroute::REMEDY,
            );
        }
        for earlier in chain.manager.list("http_filters").iter().take(place) {
            if earlier.any(&|node| node.has_type(".StatefulSession")) {
                self.report.error(
                    Code::DirectSkips,
                    (&chain.path, earlier.span()),
                    "a direct execution skips the host that stateful_session chooses",
                    "remove it, or use \"execution\": \"detached\" with it in the execution listener",
                );
            }
        }
    }

    /// Checks a route configuration, a virtual host or a route.
    fn table(&mut self, table: &Node, path: &str) {
        route_table::walk(table, self.config, |route| {
            let [node, host, table] = route.levels;
            let Some(action) = node.get("route").filter(|_| route.runs(self.entry)) else { return };
            self.overlap = route.overlap(self.rules);
            if self.overlap == Overlap::No {
                return;
            }
            self.route(node, action, &format!("{path}{}", route.path));
            let hosts_path = route.path.rsplit_once('.').map_or("", |(host, _)| host);
            self.skipped(host, &HEADER_CHANGES, &format!("{path}{hosts_path}"));
            self.skipped(table, &HEADER_CHANGES, path);
        });
        self.overlap = Overlap::Yes;
        let hosts = table.list("virtual_hosts").iter().enumerate();
        let hosts = hosts.map(|(index, host)| (format!("{path}.virtual_hosts[{index}]"), host));
        for (path, host) in hosts.chain([(path.to_owned(), table)]) {
            if let Some(matcher) = host.get("matcher") {
                self.report.warn(
                    Code::DirectUnchecked,
                    (&path, matcher.span()),
                    "the routes of a matcher are not fully checked for what detached_direct skips",
                    "check them against docs/detached.md#direct-execution",
                );
            }
        }
    }

    fn route(&mut self, route: &Node, action: &Node, path: &str) {
        self.skipped(route, &HEADER_CHANGES, path);
        self.destination(action, "cluster", path);
        if let Some(weighted) = action.get("weighted_clusters") {
            self.chosen_cluster(weighted, path);
            for (index, cluster) in weighted.list("clusters").iter().enumerate() {
                let path = format!("{path}.route.weighted_clusters.clusters[{index}]");
                self.skipped(cluster, &HEADER_CHANGES, &path);
                self.destination(cluster, "name", &path);
            }
        }
    }

    /// Checks a route's action or a weighted cluster, whose `setting` names the cluster.
    fn destination(&mut self, node: &Node, setting: &str, path: &str) {
        self.skipped(node, &ACTIONS, path);
        self.chosen_cluster(node, path);
        let Some(name) = node.text_of(setting) else { return };
        let Some(cluster) = self.manifest.cluster(name) else {
            self.report.warn(
                Code::DirectUnchecked,
                (path, node.span_at(&[setting])),
                format!("the cluster {name} is not in this file: a retry_policy there would run a request again, and its service gets x-envoy-internal: true unless it removes that"),
                REMOVE_INTERNAL,
            );
            return;
        };
        if let Some((choice, span)) = host_choice(&cluster.node) {
            self.overlap.report(
                self.report,
                Code::DirectTarget,
                (&cluster.path, span),
                format!("{name} takes its host from the request ({choice}): a direct execution fails, or goes where the client says"),
                "use another kind of cluster, or another execution",
            );
        }
        self.skipped(&cluster.node, &["lb_subset_config"], &cluster.path);
        if let Some(span) = proxy_protocol(&cluster.node) {
            self.overlap.report(
                self.report,
                Code::DirectCaller,
                (&cluster.path, span),
                format!("{name} sends the PROXY protocol, and a direct execution has no client's connection: the service is not told the caller's address"),
                "use the execution \"inline\", or let the service read the caller from a header",
            );
        }
        if !removes_internal(&cluster.node) {
            self.overlap.report(
                self.report,
                Code::DirectCaller,
                (&cluster.path, cluster.node.span()),
                format!("Envoy adds x-envoy-internal: true to a direct execution, so the service of {name} takes every client for an internal one"),
                REMOVE_INTERNAL,
            );
        }
    }

    fn chosen_cluster(&mut self, node: &Node, path: &str) {
        for (name, span) in given(node, &CLUSTER_CHOICES) {
            self.overlap.report(
                self.report,
                Code::DirectTarget,
                (path, span),
                format!("with {name}, a client can choose the cluster of a direct execution"),
                "name the cluster in the route",
            );
        }
    }

    fn skipped(&mut self, node: &Node, settings: &[&str], path: &str) {
        given(node, settings).for_each(|(name, span)| self.skip(name, (path, span)));
    }

    fn skip(&mut self, what: &str, at: (&str, Span)) {
        self.overlap.report(
            self.report,
            Code::DirectSkips,
            at,
            format!("a direct execution skips {what}"),
            USE_LISTENER,
        );
    }

    /// Checks the routes that are not tied to a chain: those of a mesh, and patches.
    fn separate_routes(&mut self) {
        let manifest = self.manifest;
        for table in &manifest.routes {
            let (node, path) = (&table.node, &table.path);
            match table.kind() {
                "VirtualService" => self.virtual_service(node, path),
                "HTTPRoute" => self.http_route(node, path),
                _ if manifest.chains.iter().any(|chain| path.starts_with(&chain.path)) => {}
                _ => match node.at(&["patch", "value"]) {
                    Some(patch) => {
                        self.table(patch, path);
                        if patch.get("match").is_none() {
                            self.skipped(patch, &HEADER_CHANGES, path);
                            patch.get("route").into_iter().for_each(|action| self.route(patch, action, path));
                        }
                    }
                    None => self.table(node, path),
                },
            }
        }
    }

    fn virtual_service(&mut self, document: &Node, path: &str) {
        for (index, route) in document.list_at(&["spec", "http"]).iter().enumerate() {
            if !istio_route_may_take(self.rules, route) {
                continue;
            }
            let path = format!("{path}spec.http[{index}]");
            for node in route.list("route").iter().chain([route]) {
                self.skipped(node, &["rewrite", "headers"], &path);
            }
        }
    }

    fn http_route(&mut self, document: &Node, path: &str) {
        for (index, rule) in document.list_at(&["spec", "rules"]).iter().enumerate() {
            if !http_rule_may_take(self.rules, rule) {
                continue;
            }
            let path = format!("{path}spec.rules[{index}]");
            for filter in rule.list("backendRefs").iter().chain([rule]).flat_map(|node| node.list("filters"))
            {
                let kind = filter.text_of("type").unwrap_or_default();
                if ["URLRewrite", "RequestHeaderModifier", "ResponseHeaderModifier", "ExtensionRef"]
                    .contains(&kind)
                {
                    self.skip(kind, (&path, filter.span()));
                }
            }
        }
    }
}

/// Returns those of the settings that are switched on, with their lines.
fn given<'a>(node: &'a Node, settings: &'a [&str]) -> impl Iterator<Item = (&'a str, Span)> {
    let is_on = |value: &&Node| {
        let value = value.to_json();
        !(value.is_null() || value == false || value.as_array().is_some_and(Vec::is_empty))
    };
    settings.iter().filter_map(move |name| Some((*name, node.get(name).filter(is_on)?.span())))
}

fn is_router(kind: &str) -> bool {
    ["Router", "envoy.filters.http.router"].contains(&kind)
}

fn settings_of(filter: &Node) -> Option<&Node> {
    filter.get("typed_config")?.typed().map(|(_, settings)| settings)
}

/// The line of a cluster's transport socket that sends the PROXY protocol.
fn proxy_protocol(cluster: &Node) -> Option<Span> {
    let mut sockets =
        ["transport_socket", "transport_socket_matches"].iter().filter_map(|name| cluster.get(name));
    sockets
        .find(|socket| socket.any(&|node| node.has_type(".ProxyProtocolUpstreamTransport")))
        .map(|socket| socket.span())
}

/// Finds the setting by which a cluster takes its host from the request, and its line.
fn host_choice(cluster: &Node) -> Option<(&'static str, Span)> {
    ["type", "lb_policy", "cluster_type", "load_balancing_policy"].into_iter().find_map(|setting| {
        let value = cluster.get(setting)?;
        let text = value.to_json().to_string().to_ascii_lowercase();
        HOST_CHOICES.into_iter().find(|choice| text.contains(choice)).map(|choice| (choice, value.span()))
    })
}

fn removes_internal(cluster: &Node) -> bool {
    let filters = http_options(cluster).map_or(&[][..], |options| options.list("http_filters"));
    filters
        .iter()
        .filter_map(settings_of)
        .flat_map(|settings| settings.list_at(&["mutations", "request_mutations"]))
        .any(|mutation| mutation.text_of("remove") == Some("x-envoy-internal"))
}
