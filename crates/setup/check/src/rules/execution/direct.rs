//! Checks what a direct execution skips, and what would let a client steer it or mislead the
//! service.
//!
//! A direct execution (`detached_direct`) is sent by the filter straight to the route's cluster,
//! past later filters and the route's own settings.

use envoy_mesh::entries::{http_rule_may_take, istio_route_may_take};
use envoy_mesh::gateway::HttpRoute;
use envoy_mesh::istio::{PatchContent, PatchedProxies, PatchedProxy, VirtualService};
use envoy_mesh::kubernetes::{Resource, ResourceKind as _};
use envoy_model::envoy::{
    Cluster, ConnectionManager, Destination, Field, FilterPosition, HttpFilter, MoveTo, Route,
    RouteAction, RouteTable,
};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use envoy_yaml::{Filter, Host, Manifest, NodeAtPath, Span};
use idempotency::config::{Config, Mode};

use crate::codes::Code;
use crate::report::Report;
use crate::rules::envoy::client_choices::WITHOUT_PREFIX;
use crate::rules::envoy::reroute::{self, Rerouting};

const USE_LISTENER: &str = "use \"execution\": \"detached\", whose listener has the routes, or move a header change \
    into a header_mutation filter in front. You can remove it only if no request of this route needs it";
const REMOVE_INTERNAL: &str = "remove the header in the cluster's http_filters, as docs/reference/execution.md#direct-execution shows";

/// Reports the filters, route settings and cluster settings that don't work with direct execution.
/// Does nothing unless an active rule is direct.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(index) = config
        .rules
        .iter()
        .position(|rule| rule.is_direct && rule.mode != Mode::Off)
    else {
        return;
    };
    let at = (
        filter.path.as_str(),
        filter.plugin.setting_span(index, "execution"),
    );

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
            format!("remove it, or use another execution. {WITHOUT_PREFIX}"),
        );
    }

    let rules = &RuleSet::filtered(config, |rule| rule.is_direct);
    let entry = ConnectionManager::entry(manifest, filter);
    let mut check = Check {
        manifest,
        config,
        rules,
        entry,
        overlap: Overlap::Yes,
        report,
    };

    let position = FilterPosition::for_filter(manifest, filter, config);
    if let Some(position) = position {
        check.check_later_filters(position);
        check.check_earlier_filters(filter, position);
    }

    if let Some(table) = position.and_then(|position| position.manager.routes(manifest)) {
        check.check_table((&table.node).into(), &table.path);
        return;
    }

    check.check_unattached_routes(filter);
    warn_of_unseen_routes(filter, at, report);
}

/// Warns that direct execution is not fully checked, since the files lack Envoy's routes.
fn warn_of_unseen_routes(filter: &Filter, at: (&str, Span), report: &mut Report) {
    let what = if filter.host == Host::None {
        "this file has only the filter's settings"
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
        "validate the whole configuration of Envoy, or check it against docs/reference/execution.md#direct-execution",
    );
}

struct Check<'a> {
    manifest: &'a Manifest,
    config: &'a Config,
    /// The direct rules.
    rules: &'a RuleSet<'a>,
    /// The filter in its chain.
    entry: Option<HttpFilter<'a>>,
    /// Whether direct executions meet the part that is being checked.
    overlap: Overlap,
    report: &'a mut Report,
}

impl Check<'_> {
    /// Reports the filters behind the idempotency filter, which a direct execution skips.
    fn check_later_filters(&mut self, position: FilterPosition<'_>) {
        let manager = position.manager;
        for later in &position.behind() {
            if later.is_router() || later.belongs_to_retry_guard() {
                continue;
            }

            let kind = later.kind();
            let advice = "put it before the idempotency filter, or use \"execution\": \"detached\" with it in the execution listener";
            self.report.error(
                Code::DirectFilters,
                (manager.path(), later.span()),
                format!("{kind} is behind the filter: a direct execution reaches the service without passing it"),
                position.advise_move(advice, *later, MoveTo::OtherSide),
            );
        }

        if let Some(router) = manager.http_filters().last()
            && !router.upstream_filters_of_user().is_empty()
        {
            self.report_skipped(router.upstream_filters_setting(), manager.path());
        }
    }

    /// Reports the filters in front whose choice of a route or a host a direct execution ignores.
    fn check_earlier_filters(&mut self, filter: &Filter, position: FilterPosition<'_>) {
        let manager = position.manager;
        for earlier in Rerouting::new(position, filter).unnoticed() {
            let kind = earlier.kind();
            self.report.error(
                Code::DirectRoute,
                (manager.path(), earlier.span()),
                format!("{kind} can change the route, and the Wasm module would still see the cluster of the first one"),
                reroute::REMEDY,
            );
        }

        for earlier in position.in_front() {
            if earlier.contains_type(".StatefulSession") {
                self.report.error(
                    Code::DirectSkips,
                    (manager.path(), earlier.span()),
                    "a direct execution skips the host that stateful_session chooses",
                    "remove it, or use \"execution\": \"detached\" with it in the execution listener",
                );
            }
        }
    }

    /// Checks a route configuration, a virtual host or a route.
    fn check_table(&mut self, table: RouteTable<'_>, path: &str) {
        route_table::walk(table, self.config, |visited| {
            let Some(action) = visited.route().action() else {
                return;
            };
            if !visited.runs(self.entry) {
                return;
            }

            self.overlap = visited.overlap(self.rules);
            if self.overlap == Overlap::No {
                return;
            }

            self.check_route(visited.route(), action, &format!("{path}{}", visited.path));
            let [_, host, table] = visited.settings();
            let host_path = visited.path.rsplit_once('.').map_or("", |(host, _)| host);
            self.report_skipped(host.header_changes(), &format!("{path}{host_path}"));
            self.report_skipped(table.header_changes(), path);
        });

        // Undo what the walk has set, for the checks of patches that follow.
        self.overlap = Overlap::Yes;
        for (host_path, host) in table.hosts_with_paths() {
            if let Some(span) = host.matcher_span() {
                self.report.warn(
                    Code::DirectUnchecked,
                    (&format!("{path}{host_path}"), span),
                    "the routes of a matcher are not fully checked for what detached_direct skips",
                    "check them against docs/reference/execution.md#direct-execution",
                );
            }
        }
    }

    fn check_route(&mut self, route: Route<'_>, action: RouteAction<'_>, path: &str) {
        self.report_skipped(route.level().header_changes(), path);
        self.check_destination(action.destination(), path);
        self.report_cluster_choices(action.weighted_choices(), path);

        for (index, cluster) in action.weighted_clusters().enumerate() {
            let path = format!("{path}.route.weighted_clusters.clusters[{index}]");
            self.report_skipped(cluster.level().header_changes(), &path);
            self.check_destination(cluster, &path);
        }
    }

    /// Checks the rewrites and the cluster of a route's action, or of one of its weighted clusters.
    fn check_destination(&mut self, destination: Destination<'_>, path: &str) {
        self.report_skipped(destination.rewrites(), path);
        self.report_cluster_choices(destination.cluster_choices(), path);

        let Some(Field {
            value: name, span, ..
        }) = destination.cluster().present()
        else {
            return;
        };

        let Some(cluster) = Cluster::named(self.manifest, name) else {
            self.report.warn(
                Code::DirectUnchecked,
                (path, span),
                format!("the cluster {name} is not in this file: a retry_policy there would run a request again, and its service gets x-envoy-internal: true unless it removes that"),
                REMOVE_INTERNAL,
            );
            return;
        };

        self.check_cluster(name, cluster);
    }

    /// Reports the settings of a cluster that misdirect a direct execution or misrepresent its
    /// caller.
    fn check_cluster(&mut self, name: &str, cluster: Cluster<'_>) {
        if let Some((choice, span)) = cluster.host_choice() {
            self.report.add_if_covered(&self.overlap,
                Code::DirectTarget,
                (cluster.path(), span),
                format!("{name} takes its host from the request ({choice}): a direct execution fails, or goes where the client says"),
                "use another kind of cluster, or another execution",
            );
        }

        self.report_skipped(cluster.subsets(), cluster.path());

        if let Some(span) = cluster.proxy_protocol() {
            self.report.add_if_covered(&self.overlap,
                Code::DirectCaller,
                (cluster.path(), span),
                format!("{name} sends the PROXY protocol, and a direct execution has no client's connection: the service is not told the caller's address"),
                "use the execution \"inline\", or let the service read the caller from a header",
            );
        }

        if !removes_internal_header(cluster) {
            self.report.add_if_covered(&self.overlap,
                Code::DirectCaller,
                (cluster.path(), cluster.span()),
                format!("Envoy adds x-envoy-internal: true to a direct execution, so the service of {name} takes every client for an internal one"),
                REMOVE_INTERNAL,
            );
        }
    }

    fn report_cluster_choices(&mut self, choices: Vec<(&str, Span)>, path: &str) {
        for (name, span) in choices {
            self.report.add_if_covered(
                &self.overlap,
                Code::DirectTarget,
                (path, span),
                format!("with {name}, a client can choose the cluster of a direct execution"),
                "name the cluster in the route",
            );
        }
    }

    /// Reports each of `settings` as one that a direct execution skips. `self.overlap` decides
    /// between an error and a warning.
    fn report_skipped(&mut self, settings: Vec<(&str, Span)>, path: &str) {
        for (name, span) in settings {
            self.report.add_if_covered(
                &self.overlap,
                Code::DirectSkips,
                (path, span),
                format!("a direct execution skips {name}"),
                USE_LISTENER,
            );
        }
    }

    /// Checks the routes that are not tied to a chain: those of a mesh, and patches.
    fn check_unattached_routes(&mut self, filter: &Filter) {
        let manifest = self.manifest;
        let patched_proxies = PatchedProxies::new(manifest, filter);

        for table in &manifest.routes {
            let is_in_chain = manifest
                .chains
                .iter()
                .any(|chain| table.path.starts_with(&chain.path));

            match table.kind() {
                VirtualService::KIND => self.check_virtual_service(Resource::new(table).into()),
                HttpRoute::KIND => self.check_http_route(Resource::new(table).into()),
                _ if is_in_chain || patched_proxies.proxy_for(table) != PatchedProxy::Own => {}
                _ => self.check_table_or_patch(table),
            }
        }
    }

    /// Checks a route table, or what a patch adds to routes.
    fn check_table_or_patch(&mut self, placed: &NodeAtPath) {
        let path = &placed.path;
        let Some(value) = PatchContent::new(&placed.node).value() else {
            self.check_table((&placed.node).into(), path);
            return;
        };

        self.check_table(value.into(), path);

        let route = Route::from(value);
        if !route.has_condition() {
            self.report_skipped(route.level().header_changes(), path);
            if let Some(action) = route.action() {
                self.check_route(route, action, path);
            }
        }
    }

    fn check_virtual_service(&mut self, service: VirtualService<'_>) {
        for (index, route) in service.routes().enumerate() {
            if istio_route_may_take(self.rules, route) {
                self.report_skipped(route.changes(), &service.route_path(index));
            }
        }
    }

    fn check_http_route(&mut self, route: HttpRoute<'_>) {
        for (index, rule) in route.rules().enumerate() {
            if http_rule_may_take(self.rules, rule) {
                self.report_skipped(rule.changes(), &route.rule_path(index));
            }
        }
    }
}

fn removes_internal_header(cluster: Cluster<'_>) -> bool {
    let mut removed = cluster
        .http_filters()
        .into_iter()
        .flat_map(HttpFilter::removed_request_headers);
    removed.any(|header| header == "x-envoy-internal")
}
