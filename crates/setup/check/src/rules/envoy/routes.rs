//! Checks the routes that covered requests take.

use envoy_mesh::istio::{PatchContent, PatchedProxies, PatchedProxy};
use envoy_model::envoy::{Cluster, ConnectionManager, GuardNeed, HttpFilter, Route, RouteTable};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_yaml::{Chain, Filter, Manifest, NodeAtPath};
use idempotency::config::Config;

use super::idle_connections;
use super::retries::RetryCheck;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::ListenerPair;

/// Checks the route table of the filter's chain. If the files don't show it, checks every table and
/// patch that belongs to no other chain.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let manager = ConnectionManager::containing(manifest, filter);
    let check = Check {
        manifest,
        config,
        entry: ConnectionManager::entry(manifest, filter),
        rules: &RuleSet::new(config),
        retries: RetryCheck::for_clients(manifest, filter, config),
    };
    check.retries.check_manager(GuardNeed::for_routes, report);

    if let Some(table) = manager.and_then(|manager| manager.routes(manifest)) {
        check.check_table((&table.node).into(), &table.path, report);
        return;
    }

    let patched_proxies = PatchedProxies::new(manifest, filter);
    let of_later_proxy = Check {
        retries: RetryCheck::for_later_proxy(manifest, filter, config),
        ..check
    };

    let is_other_chain = |chain: &Chain| manager.is_none_or(|manager| manager.path() != chain.path);
    for table in &manifest.routes {
        // The rules of `mesh` check these.
        if matches!(
            table.kind(),
            "VirtualService" | "HTTPRoute" | "BackendTrafficPolicy"
        ) {
            continue;
        }

        let is_in_other_chain = manifest
            .chains
            .iter()
            .any(|chain| table.path.starts_with(&chain.path) && is_other_chain(chain));
        if is_in_other_chain {
            continue;
        }

        match patched_proxies.proxy_for(table) {
            PatchedProxy::Own => check.check_unattached(table, report),
            PatchedProxy::Later => of_later_proxy.check_unattached(table, report),
            PatchedProxy::Unrelated => {}
        }
    }
}

/// Checks a table of the execution listener.
pub fn check_execution_table(
    pair: &ListenerPair<'_>,
    filter: &Filter,
    table: &NodeAtPath,
    report: &mut Report,
) {
    let ListenerPair {
        manifest,
        config,
        ref rules,
        execution,
        ..
    } = *pair;
    let check = Check {
        manifest,
        config,
        entry: ConnectionManager::entry(manifest, filter),
        rules,
        retries: RetryCheck::for_executions(manifest, filter, config, execution),
    };
    check
        .retries
        .check_manager(|_| pair.routes.guard_need.clone(), report);

    let mut found = Report::default();
    pair.walk_execution(table, |visited| {
        check.check_route(
            visited,
            &format!("{}{}", table.path, visited.path),
            &mut found,
        );
    });

    // If both listeners have the same routes, one fix serves both, so don't repeat the findings.
    let may_be_reported = match pair.main.and_then(|main| main.manager.routes(manifest)) {
        Some(main_table) => RouteTable::from(&main_table.node).has_same_hosts((&table.node).into()),
        // Without the clients' table, `check` has looked at the tables outside any chain.
        None => true,
    };

    if may_be_reported {
        found.findings.retain(|finding| {
            !report
                .findings
                .iter()
                .any(|known| known.code == finding.code && known.severity == finding.severity)
        });
    }

    for finding in found.findings {
        report.push(finding);
    }
}

struct Check<'a> {
    manifest: &'a Manifest,
    config: &'a Config,
    /// The filter in its chain.
    entry: Option<HttpFilter<'a>>,
    rules: &'a RuleSet<'a>,
    retries: RetryCheck<'a>,
}

impl Check<'_> {
    /// Checks a table or a patch that is not tied to a chain. A patch without whole routes is read
    /// as settings that it merges into existing ones.
    fn check_unattached(&self, placed: &NodeAtPath, report: &mut Report) {
        let patch = PatchContent::new(&placed.node);
        let value = patch.value().unwrap_or(&placed.node);
        self.check_table(value.into(), &placed.path, report);

        if RouteTable::from(value).has_routes() {
            return;
        }

        let overlap = if patch.selects_routes_by_name() {
            Overlap::Maybe(
                "the patch selects its routes by name, so it is unknown whether a rule covers them"
                    .to_owned(),
            )
        } else {
            Overlap::Yes
        };

        let route = Route::from(value);
        let action = route
            .action()
            .map_or(route.level(), |action| action.level());
        self.retries
            .check_patch(&[action, route.level()], &placed.path, &overlap, report);
    }

    /// Checks a route configuration, virtual host or route.
    fn check_table(&self, table: RouteTable<'_>, path: &str, report: &mut Report) {
        route_table::walk(table, self.config, |visited| {
            self.check_route(visited, &format!("{path}{}", visited.path), report)
        });
    }

    /// Checks a route's metadata and, if it takes covered requests, its retries and clusters.
    fn check_route(&self, visited: &VisitedRoute<'_, '_>, path: &str, report: &mut Report) {
        let Some(action) = visited.route().action() else {
            return;
        };

        self.check_metadata(visited.route(), path, report);

        if !visited.runs(self.entry) {
            return;
        }
        let overlap = visited.overlap(self.rules);
        if overlap == Overlap::No {
            return;
        }

        self.retries.check_route(visited, path, self.rules, report);

        for cluster in action
            .clusters()
            .filter_map(|name| Cluster::named(self.manifest, name))
            .flat_map(|cluster| cluster.connecting_clusters(self.manifest))
            .flatten()
        {
            idle_connections::check(cluster, self.config, report);
        }
    }

    /// Reports route metadata that the filter ignores, or that names an unknown rule.
    fn check_metadata(&self, route: Route<'_>, path: &str, report: &mut Report) {
        let Some(metadata) = route.metadata() else {
            return;
        };

        if !self.config.route_metadata {
            report.error(
                Code::RouteRule,
                (path, metadata.span()),
                "the filter ignores this route's metadata, because route_metadata is false",
                "remove this metadata from the route. If it should apply, remove route_metadata \
                 from the filter's configuration instead. A route with off: true then runs \
                 unprotected",
            );
        }

        let rule = metadata.rule();
        if let Some(name) = rule.value
            && !metadata.is_off()
            && self.rules.named(name).is_none()
        {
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
}
