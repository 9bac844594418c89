//! Finds filters that change the route, so that a request takes another than the one that the
//! filter saw.

use envoy_model::envoy::{FilterPosition, HttpFilter, RouteTable, contains_grpc_lua};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_yaml::{Filter, Manifest, NodeAtPath};
use idempotency::config::Config;

use super::second_choice;
use crate::codes::Code;
use crate::report::Report;

pub const REMEDY: &str = "put an envoy.filters.http.header_mutation without mutations right before the idempotency filter";

/// The chain of a filter, as far as it decides which route a request ends on.
pub struct Rerouting<'m> {
    position: FilterPosition<'m>,
    /// Whether the filter still sees the first route after an earlier filter has changed it. Envoy
    /// chooses the route anew only when a filter asks for it, which the Wasm module can't.
    /// The native module, a matcher and `HeaderMutation` do ask, the last two to find their
    /// settings for the route.
    sees_first_route: bool,
}

impl<'m> Rerouting<'m> {
    pub fn new(position: FilterPosition<'m>, filter: &Filter) -> Self {
        Self {
            position,
            sees_first_route: !filter.is_native && filter.matcher.is_none(),
        }
    }

    /// The earlier filters that can change the route without the module noticing, the nearest
    /// first. A header mutation makes Envoy choose the route anew, so the module sees the changes
    /// of all filters before it.
    pub fn unnoticed(&self) -> Vec<HttpFilter<'m>> {
        if !self.sees_first_route {
            return Vec::new();
        }

        let nearest_first = self.position.in_front().into_iter().rev();
        nearest_first
            .take_while(|entry| !entry.is_header_mutation() || entry.is_disabled_by_default().value)
            .filter(|entry| self.may_reroute(*entry))
            .collect()
    }

    /// Finds the first filter that can move a request from this unprotected route to another route,
    /// where it then runs unprotected too.
    fn unprotected_rerouter(&self, visited: &VisitedRoute<'_, '_>) -> Option<HttpFilter<'m>> {
        let mut filters = self.harmful_in_front(visited)?;
        filters.extend(self.position.behind());

        filters.into_iter().find(|entry| {
            self.may_reroute(*entry)
                && entry.is_enabled(&visited.levels)
                && !contains_grpc_lua(entry.node())
        })
    }

    /// The earlier filters that leave a request unprotected if they change this route. `None` if
    /// the idempotency filter is on for the route.
    fn harmful_in_front(&self, visited: &VisitedRoute<'_, '_>) -> Option<Vec<HttpFilter<'m>>> {
        let is_enabled = |entry: &HttpFilter<'m>| entry.is_enabled(&visited.levels);
        let mut in_front = self.position.in_front();

        // Envoy picks the filters by the first route.
        if !is_enabled(&self.position.entry()?) {
            return Some(in_front);
        }

        if !(self.position.config.route_metadata && visited.route().is_off()) {
            return None;
        }

        // A chain without any mutation is reported by `unnoticed`.
        let nearest_mutation = in_front.iter().rfind(|entry| entry.is_header_mutation());
        if !self.sees_first_route || nearest_mutation.is_none_or(is_enabled) {
            return Some(Vec::new());
        }

        let last_refresh = in_front
            .iter()
            .rposition(|entry| entry.is_header_mutation() && is_enabled(entry));
        Some(in_front.split_off(last_refresh.unwrap_or(0)))
    }

    fn may_reroute(&self, entry: HttpFilter<'m>) -> bool {
        entry.may_reroute() && !self.position.is_reader(entry)
    }
}

/// Reports the filters that change the route, so that the settings of one route apply to a request
/// that takes another.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };
    let rerouting = Rerouting::new(position, filter);
    let manager = position.manager;

    let table = manager.routes(manifest);
    if let Some(table) = &table {
        check_unprotected_routes(&rerouting, table, config, report);
        if !filter.is_native {
            second_choice::check(position, table, report);
        }
    }

    let tables = table
        .as_ref()
        .map_or(manifest.routes.as_slice(), std::slice::from_ref);
    let has_metadata = |table: &NodeAtPath| RouteTable::from(&table.node).has_metadata();
    if !config.route_metadata || !tables.iter().any(has_metadata) {
        return;
    }

    for entry in rerouting.unnoticed() {
        let kind = entry.kind();
        report.error(
            Code::RouteStale,
            (manager.path(), entry.span()),
            format!(
                "{kind} can change the route, and the Wasm module would still see the metadata of the first one: a \
                 request can run unprotected, or under another rule"
            ),
            REMEDY,
        );
    }
}

/// Warns of an unprotected route that a client can select by a header or a parameter, if another
/// filter can then move the request to a different route.
fn check_unprotected_routes(
    rerouting: &Rerouting<'_>,
    table: &NodeAtPath,
    config: &Config,
    report: &mut Report,
) {
    route_table::walk(&table.node, config, |visited| {
        let condition = visited.route().condition();
        let is_chosen_by_client = condition.headers().next().is_some() || condition.tests_query();
        if is_chosen_by_client && let Some(rerouter) = rerouting.unprotected_rerouter(visited) {
            let kind = rerouter.kind();
            report.warn(
                Code::RouteStale,
                (&table.path, visited.route().span()),
                format!(
                    "a client can select this route, which has no protection, and {kind} can then move its request to another: \
                     it runs there unprotected"
                ),
                "select the route by its path, or make sure that no filter changes the header or parameter that selects it",
            );
        }
    });
}
