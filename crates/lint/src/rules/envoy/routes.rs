//! Checks retries, hedging and mirroring, which copy a request behind the filter.

use idempotency::config::{Config, Mode};
use idempotency_manifest::{Filter, Manifest, Node};

use crate::codes::Code;
use crate::model::lookup::http_options;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, Route, entry_of, is_off, metadata, named_rule};
use crate::report::Report;
use crate::rules::mesh::retries::{SAFE_RETRIES, mirrored};

const SAFE: &str = "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set \
                    trust_route_retries: true";

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let chain = filter.chain.and_then(|(chain, _)| manifest.chains.get(chain));
    let rules = &RuleSet::new(config);
    let distrusting =
        config.rules.iter().position(|rule| rule.mode != Mode::Off && !rule.trust_route_retries);
    let check = Check { manifest, filter, config, rules, distrusting };
    if let Some(table) = chain.and_then(|chain| manifest.routes_of(chain)) {
        check.table(&table.node, &table.path, report);
    } else {
        for table in &manifest.routes {
            match table.node.text_of("kind") {
                // `neighbours` checks these.
                Some("VirtualService" | "HTTPRoute" | "BackendTrafficPolicy") => {}
                Some(_) | None => {
                    let is_another_chains =
                        manifest.chains.iter().any(|chain| table.path.starts_with(&chain.path));
                    if !is_another_chains {
                        check.separate(&table.node, &table.path, report);
                    }
                }
            }
        }
    }
}

struct Check<'a> {
    manifest: &'a Manifest,
    filter: &'a Filter,
    config: &'a Config,
    rules: &'a RuleSet<'a>,
    /// The first rule that doesn't trust the retries of routes.
    distrusting: Option<usize>,
}

impl Check<'_> {
    /// Checks a table or a patch that is not tied to a chain.
    fn separate(&self, table: &Node, path: &str, report: &mut Report) {
        let value = table.at(&["patch", "value"]).unwrap_or(table);
        self.table(value, path, report);
        if ["routes", "virtual_hosts", "match"].iter().all(|name| value.get(name).is_none()) {
            let host = table.at(&["match", "route_configuration", "vhost"]).unwrap_or(&Node::NULL);
            let names = [host.get("name"), host.get("domain_name"), host.at(&["route", "name"])];
            let overlap = match names.into_iter().flatten().filter_map(Node::text).find(|it| !it.is_empty()) {
                Some(_) => Overlap::Maybe(
                    "the patch selects its routes by name, so it is unknown whether a rule covers them"
                        .to_owned(),
                ),
                None => Overlap::Yes,
            };
            self.copies(&[value.get("route").unwrap_or(value), value], path, &overlap, report);
        }
    }

    /// Checks a route configuration, virtual host or route.
    fn table(&self, table: &Node, path: &str, report: &mut Report) {
        route_table::walk(table, self.config, |route| {
            self.route(route, &format!("{path}{}", route.path), report)
        });
    }

    fn route(&self, route: &Route, path: &str, report: &mut Report) {
        let [node, host, table] = route.levels;
        let Some(action) = node.get("route") else { return };
        self.metadata(node, path, report);
        if !route.runs(entry_of(self.manifest, self.filter)) {
            return;
        }
        let overlap = route.overlap(self.rules);
        if overlap != Overlap::No {
            self.copies(&[action, host, table], path, &overlap, report);
            target_clusters(action).for_each(|name| self.cluster(name, &overlap, report));
        }
    }

    fn metadata(&self, route: &Node, path: &str, report: &mut Report) {
        if metadata(route).is_some() && !self.config.route_metadata {
            report.error(
                Code::RouteRule,
                (path, route.span_at(&["metadata", "filter_metadata", "idempotency"])),
                "the filter ignores this route's metadata, because route_metadata is false",
                "remove route_metadata from the filter's configuration",
            );
        }
        if let Some(name) =
            named_rule(route).filter(|name| !is_off(route) && self.rules.named(name).is_none())
        {
            report.error(
                Code::RouteRule,
                (path, route.span_at(&["metadata", "filter_metadata", "idempotency", "rule"])),
                format!(
                    "the route names the rule {name}, which does not exist: its requests are refused with 500"
                ),
                "name one of the configuration's rules",
            );
        }
    }

    /// The first of the `levels` that has a setting decides.
    fn copies(&self, levels: &[&Node], path: &str, overlap: &Overlap, report: &mut Report) {
        let setting = |name: &str| levels.iter().find_map(|level| level.get(name));
        if let Some(policy) = setting("retry_policy") {
            self.retries(policy, path, overlap, report);
        }
        if let Some(hedge) = setting("hedge_policy")
            && (hedge.flag("hedge_on_per_try_timeout") || hedge.get("initial_requests").is_some())
        {
            overlap.report(
                report,
                Code::Hedging,
                (path, hedge.span()),
                "hedging sends a second request while the first still runs: both execute under one claim",
                "take hedge_policy out of covered routes",
            );
        }
        let mut mirrors = levels.iter().filter_map(|level| level.get("request_mirror_policies"));
        if let Some(mirrors) = mirrors.find(|mirrors| !mirrors.items().is_empty()) {
            mirrored(path, mirrors.span(), report);
        }
    }

    fn cluster(&self, name: &str, overlap: &Overlap, report: &mut Report) {
        let Some(cluster) = self.manifest.cluster(name) else { return };
        let options = http_options(&cluster.node);
        if let Some(policy) = options.and_then(|options| options.get("retry_policy")) {
            self.retries(policy, &cluster.path, overlap, report);
        }
        let is_http2 = options
            .is_some_and(|options| options.at(&["explicit_http_config", "http2_protocol_options"]).is_some());
        let closes = |options: &Node| options.at(&["common_http_protocol_options", "idle_timeout"]).is_some();
        if !is_http2 && !options.is_some_and(closes) {
            report.warn(
                Code::IdleConnections,
                (
                    &cluster.path,
                    options.map_or(cluster.node.span(), |it| it.span_at(&["common_http_protocol_options"])),
                ),
                format!(
                    "Envoy keeps idle connections to {name} for an hour: if the service closes one as a request arrives, it is \
                     unknown whether the request ran"
                ),
                "set common_http_protocol_options.idle_timeout below the service's own (docs/limits.md)",
            );
        }
    }

    fn retries(&self, policy: &Node, path: &str, overlap: &Overlap, report: &mut Report) {
        let at = (path, policy.span_at(&["retry_on"]));
        let retry_on = policy.text_of("retry_on").unwrap_or_default();
        let unsafe_ones: Vec<&str> = retry_on
            .split(',')
            .map(str::trim)
            .filter(|one| !one.is_empty() && !SAFE_RETRIES.contains(one))
            .collect();
        let retries = policy.get("num_retries").and_then(Node::integer) != Some(0);
        if retries && !unsafe_ones.is_empty() {
            overlap.report(
                report,
                Code::RouteRetries,
                at,
                format!(
                    "retry_on: {} may send a request again that the service has executed",
                    unsafe_ones.join(",")
                ),
                SAFE,
            );
        } else if let Some(rule) = self.distrusting.filter(|_| retries && !retry_on.is_empty()) {
            report.warn(
            Code::TrustRouteRetries,
            (&self.filter.path, self.filter.plugin.setting_span(rule, "trust_route_retries")),
            "these retries are safe, but a rule does not trust them: a failure after more than one attempt is retained although nothing ran",
            "set trust_route_retries: true, and keep retry_on as it is",
        );
        }
        if retries && policy.get("per_try_timeout").is_some() {
            report.warn(
            Code::RouteRetries,
            (path, policy.span_at(&["per_try_timeout"])),
            "per_try_timeout gives up a try that may be executing; with retries of resets or hedging it is run again",
            "take per_try_timeout out of covered routes",
        );
        }
    }
}

pub fn target_clusters(action: &Node) -> impl Iterator<Item = &str> {
    let weighted = action.list_at(&["weighted_clusters", "clusters"]);
    action.text_of("cluster").into_iter().chain(weighted.iter().filter_map(|cluster| cluster.text_of("name")))
}
