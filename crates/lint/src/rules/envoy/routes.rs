//! Checks retries, hedging and mirroring, which copy a request behind the filter.

use idempotency::config::{Config, Mode};
use idempotency_manifest::{Chain, Filter, Manifest, Placed};

use crate::codes::Code;
use crate::model::envoy::{
    Cluster, ConnectionManager, HttpFilter, RetryPolicy, Route, RouteLevel, RouteTable,
};
use crate::model::istio::PatchContent;
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, VisitedRoute};
use crate::report::Report;
use crate::rules::resending::mirrored;

const SAFE: &str = "allow only retry_on: connect-failure,refused-stream,reset-before-request on covered routes, and then set \
                    trust_route_retries: true";

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let manager = ConnectionManager::containing(manifest, filter);
    let rules = &RuleSet::new(config);
    let check = Check::new(manifest, (filter, config), rules);
    if let Some(table) = manager.and_then(|(manager, _)| manager.routes(manifest)) {
        check.table((&table.node).into(), &table.path, report);
    } else {
        for table in &manifest.routes {
            match table.kind() {
                // The rules of `mesh` check these.
                "VirtualService" | "HTTPRoute" | "BackendTrafficPolicy" => {}
                _ => {
                    let is_anothers = |chain: &Chain| {
                        table.path.starts_with(&chain.path)
                            && manager.is_none_or(|(own, _)| own.path() != chain.path)
                    };
                    let is_another_chains = manifest.chains.iter().any(is_anothers);
                    if !is_another_chains {
                        check.separate(table, report);
                    }
                }
            }
        }
    }
}

/// Checks another table that the requests of these rules take.
pub fn check_table(
    manifest: &Manifest,
    own: (&Filter, &Config),
    rules: &RuleSet<'_>,
    table: &Placed,
    report: &mut Report,
) {
    Check::new(manifest, own, rules).table((&table.node).into(), &table.path, report);
}

struct Check<'a> {
    manifest: &'a Manifest,
    filter: &'a Filter,
    /// The filter in its chain.
    entry: Option<HttpFilter<'a>>,
    config: &'a Config,
    rules: &'a RuleSet<'a>,
    /// The first rule that doesn't trust the retries of routes.
    distrusting: Option<usize>,
}

impl<'a> Check<'a> {
    fn new(
        manifest: &'a Manifest,
        (filter, config): (&'a Filter, &'a Config),
        rules: &'a RuleSet<'a>,
    ) -> Self {
        let distrusting =
            config.rules.iter().position(|rule| rule.mode != Mode::Off && !rule.trust_route_retries);
        Self {
            manifest,
            filter,
            entry: ConnectionManager::entry(manifest, filter),
            config,
            rules,
            distrusting,
        }
    }

    /// Checks a table or a patch that is not tied to a chain.
    fn separate(&self, placed: &Placed, report: &mut Report) {
        let patch = PatchContent::new(&placed.node);
        let value = patch.value().unwrap_or(&placed.node);
        self.table(value.into(), &placed.path, report);
        if !RouteTable::from(value).has_routes() {
            let overlap = if patch.selects_routes_by_name() {
                Overlap::Maybe(
                    "the patch selects its routes by name, so it is unknown whether a rule covers them"
                        .to_owned(),
                )
            } else {
                Overlap::Yes
            };
            let route = Route::from(value);
            let action = route.action().map_or(route.level(), |action| action.level());
            self.copies(&[action, route.level()], &placed.path, &overlap, report);
        }
    }

    /// Checks a route configuration, virtual host or route.
    fn table(&self, table: RouteTable<'_>, path: &str, report: &mut Report) {
        route_table::walk(table, self.config, |visited| {
            self.route(visited, &format!("{path}{}", visited.path), report)
        });
    }

    fn route(&self, visited: &VisitedRoute<'_, '_>, path: &str, report: &mut Report) {
        let Some(action) = visited.route().action() else { return };
        self.metadata(visited.route(), path, report);
        if !visited.runs(self.entry) {
            return;
        }
        let overlap = visited.overlap(self.rules);
        if overlap != Overlap::No {
            let [_, host, table] = visited.settings();
            self.copies(&[action.level(), host, table], path, &overlap, report);
            action.clusters().for_each(|name| self.cluster(name, &overlap, report));
        }
    }

    fn metadata(&self, route: Route<'_>, path: &str, report: &mut Report) {
        let Some(metadata) = route.metadata() else { return };
        if !self.config.route_metadata {
            report.error(
                Code::RouteRule,
                (path, metadata.span()),
                "the filter ignores this route's metadata, because route_metadata is false",
                "remove route_metadata from the filter's configuration",
            );
        }
        let rule = metadata.rule();
        if let Some(name) = rule.value.filter(|name| !metadata.is_off() && self.rules.named(name).is_none()) {
            report.error(
                Code::RouteRule,
                (path, rule.span),
                format!(
                    "the route names the rule {name}, which does not exist: its requests are refused with 500"
                ),
                "name one of the configuration's rules",
            );
        }
    }

    /// The first of the `levels` that has a setting decides.
    fn copies(&self, levels: &[RouteLevel<'_>], path: &str, overlap: &Overlap, report: &mut Report) {
        if let Some(policy) = levels.iter().find_map(|level| level.retry_policy()) {
            self.retries(policy, path, overlap, report);
        }
        if let Some(hedge) = levels.iter().find_map(|level| level.hedge_policy())
            && hedge.sends_copies()
        {
            overlap.report(
                report,
                Code::Hedging,
                (path, hedge.span()),
                "hedging sends a second request while the first still runs: both execute under one claim",
                "take hedge_policy out of covered routes",
            );
        }
        if let Some(span) = RouteLevel::mirrors_span(levels) {
            mirrored(path, span, report);
        }
    }

    fn cluster(&self, name: &str, overlap: &Overlap, report: &mut Report) {
        let Some(cluster) = Cluster::named(self.manifest, name) else { return };
        if let Some(policy) = cluster.retry_policy() {
            self.retries(policy, cluster.path(), overlap, report);
        }
        if let Some(span) = cluster.mirrors_span() {
            mirrored(cluster.path(), span, report);
        }
        if !cluster.has_explicit_http2() && !cluster.has_idle_timeout() {
            report.warn(
                Code::IdleConnections,
                (cluster.path(), cluster.connection_options_span()),
                format!(
                    "Envoy keeps idle connections to {name} for an hour: if the service closes one as a request arrives, it is \
                     unknown whether the request ran"
                ),
                "set common_http_protocol_options.idle_timeout below the service's own (docs/reference/limits.md)",
            );
        }
    }

    fn retries(&self, policy: RetryPolicy<'_>, path: &str, overlap: &Overlap, report: &mut Report) {
        let (retry_on, unsafe_ones) = (policy.retry_on(), policy.unsafe_conditions());
        let (at, retry_on) = ((path, retry_on.span), retry_on.value);
        let retries = policy.allows_retries();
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
        if retries
            && !retry_on.is_empty()
            && let Some(span) = policy.per_try_timeout_span()
        {
            report.warn(
            Code::RouteRetries,
            (path, span),
            "per_try_timeout gives up a try that may be executing; with retries of resets or hedging it is run again",
            "take per_try_timeout out of covered routes",
        );
        }
    }
}
