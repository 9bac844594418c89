//! Finds what a detached request needs from the client's listener, and the execution listener lacks.

use idempotency_manifest::{Placed, Span};

use super::detour::Detour;
use crate::codes::Code;
use crate::model::envoy::{
    Cluster, HttpFilter, Need, RouteLevel, RouteTable, Source, needs, routing_needs,
};
use crate::paths::route_table::VisitedRoute;
use crate::report::Report;

const INLINE: &str = "or give the rule \"execution\": \"inline\"";

pub fn check(detour: &Detour<'_>, report: &mut Report) {
    let mut check = Check {
        detour,
        filters: detour.execution.http_filters(),
        report,
    };
    check.manager();
    check.filters();
    for table in &detour.tables {
        check.table(table);
        detour.walk(table, |visited| check.route(visited, &table.path));
    }
}

struct Check<'a, 'm> {
    detour: &'a Detour<'m>,
    /// Those of the execution listener.
    filters: Vec<HttpFilter<'m>>,
    report: &'a mut Report,
}

impl Check<'_, '_> {
    fn manager(&mut self) {
        let Detour {
            main, execution, ..
        } = self.detour;
        let (forwards, is_edge) = (
            execution.client_certificate_details(),
            execution.uses_remote_address(),
        );
        let has_certificates =
            main.is_some_and(|(main, _)| main.client_certificate_details().value != "SANITIZE");
        if has_certificates && forwards.value != "ALWAYS_FORWARD_ONLY" {
            self.error(
                (execution.path(), forwards.span),
                "the execution listener removes x-forwarded-client-cert, which tells the service who the caller is",
                "set forward_client_cert_details: ALWAYS_FORWARD_ONLY there",
            );
        }
        if is_edge.value {
            self.error(
                (execution.path(), is_edge.span),
                "with use_remote_address, the execution listener takes Envoy itself for the caller",
                "remove it there",
            );
        }
    }

    fn filters(&mut self) {
        for filter in self.filters.clone() {
            self.needs(needs(filter.node()), self.detour.execution.path());
        }
        let Some((main, _)) = self.detour.main else {
            return;
        };
        for earlier in self.detour.earlier_filters() {
            if earlier.steers_router() && !self.filters.iter().any(|own| own.has_config_of(earlier))
            {
                self.error(
                    (main.path(), earlier.span()),
                    format!(
                        "{} tells the router how to reach the service, and the router of the execution listener doesn't learn that",
                        earlier.kind()
                    ),
                    format!("put it right before the router, in both listeners, {INLINE}"),
                );
            }
        }
    }

    fn table(&mut self, table: &Placed) {
        if let Some(span) = RouteTable::from(&table.node).internal_only_headers_span() {
            self.error(
                (&table.path, span),
                "the execution listener removes the internal_only_headers again, after authentication has set them",
                format!("leave the setting out of the execution listener's table, {INLINE}"),
            );
        }
    }

    fn route(&mut self, visited: &VisitedRoute<'_, '_>, table: &str) {
        let path = format!("{table}{}", visited.path);
        let action = visited.route().action();
        for level in visited.levels {
            self.needs(routing_needs(level), &path);
        }
        let weighted = action
            .into_iter()
            .flat_map(|action| action.weighted_clusters())
            .map(|cluster| cluster.level());
        let levels: Vec<RouteLevel<'_>> = visited
            .settings()
            .into_iter()
            .chain(action.map(|action| action.level()))
            .chain(weighted)
            .collect();
        for filter in self.filters.clone() {
            for setting in levels.iter().flat_map(|level| filter.settings_in(*level)) {
                self.needs(needs(setting), &path);
            }
        }
        let clusters = action.into_iter().flat_map(|action| action.clusters());
        for cluster in clusters.filter_map(|name| Cluster::named(self.detour.manifest, name)) {
            self.needs(cluster.needs(), cluster.path());
        }
    }

    fn needs(&mut self, needs: Vec<Need>, path: &str) {
        for Need { name, source, span } in needs {
            let (lack, remedy) = match source {
                Source::State(keys)
                    if keys
                        .iter()
                        .any(|key| self.filters.iter().any(|filter| filter.writes_state(key))) =>
                {
                    continue;
                }
                Source::State(_) => (
                    "the metadata or state of earlier filters",
                    "claim_to_headers of jwt_authn",
                ),
                Source::Connection => ("the client's connection", "header_mutation"),
            };
            self.error(
                (path, span),
                format!(
                    "{name} needs {lack}, which the execution listener lacks: a detached request gets another value or none, and so may run as another caller \
                     or reach something else"
                ),
                format!(
                    "let a filter in front of the idempotency filter put the value into a header, as {remedy} does, {INLINE}"
                ),
            );
        }
    }

    fn error(&mut self, at: (&str, Span), message: impl Into<String>, advice: impl Into<String>) {
        self.report.error(Code::ExecuteContext, at, message, advice);
    }
}
