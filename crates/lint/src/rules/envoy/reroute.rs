//! Finds filters that change the route, so that a request takes another than the one that the
//! filter saw.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Manifest, Placed};
use idempotency_model::envoy::{ConnectionManager, HttpFilter, RouteTable, contains_grpc_lua};
use idempotency_model::paths::route_table::{self, VisitedRoute};

use crate::codes::Code;
use crate::report::Report;

pub const REMEDY: &str = "put an envoy.filters.http.header_mutation without mutations right before the idempotency filter";

/// The chain of a filter, as far as it decides which route a request ends on.
pub struct Rerouting<'m> {
    manifest: &'m Manifest,
    entries: Vec<HttpFilter<'m>>,
    /// The index of the chain in the manifest.
    chain: usize,
    /// The filter's position in `entries`.
    position: usize,
    /// Whether the filter still sees the first route after an earlier filter has changed it. Envoy
    /// chooses the route anew only when a filter asks for it, which the Wasm module can't.
    /// The native module, a matcher and `HeaderMutation` do ask, the last two to find their
    /// settings for the route.
    sees_first_route: bool,
}

impl<'m> Rerouting<'m> {
    pub fn new(manifest: &'m Manifest, filter: &Filter) -> Option<Self> {
        let (chain, position) = filter.chain?;
        let entries = ConnectionManager::from_index(manifest, chain)?.http_filters();
        let sees_first_route = !filter.is_native && filter.matcher.is_none();

        Some(Self {
            manifest,
            entries,
            chain,
            position,
            sees_first_route,
        })
    }

    /// The earlier filters that can change the route without the module noticing, the nearest
    /// first.
    pub fn unnoticed(&self) -> Vec<HttpFilter<'m>> {
        if !self.sees_first_route {
            return Vec::new();
        }

        let refresh = self
            .mutations()
            .find(|(_, entry)| !entry.is_disabled_by_default().value);
        let earlier = self
            .rerouters(refresh.map_or(0, |(index, _)| index + 1))
            .filter(|(index, _)| *index < self.position);
        earlier.rev().map(|(_, entry)| entry).collect()
    }

    /// Finds the first filter that can move a request from this unprotected route to another route,
    /// where it then runs unprotected too.
    fn unprotected_rerouter(
        &self,
        visited: &VisitedRoute<'_, '_>,
        config: &Config,
    ) -> Option<HttpFilter<'m>> {
        let first = self.first_harmful_position(visited, config)?;
        let mut others = self.rerouters(first).map(|(_, entry)| entry);
        others.find(|entry| entry.is_enabled(&visited.levels) && !contains_grpc_lua(entry.node()))
    }

    /// The position in the chain from which on a filter that changes this route leaves the request
    /// unprotected. `None` if the idempotency filter is on for the route.
    fn first_harmful_position(
        &self,
        visited: &VisitedRoute<'_, '_>,
        config: &Config,
    ) -> Option<usize> {
        // Envoy picks the filters by the first route.
        if !self.entries.get(self.position)?.is_enabled(&visited.levels) {
            return Some(0);
        }

        if !(config.route_metadata && visited.route().is_off()) {
            return None;
        }

        // A chain without any mutation is reported by `unnoticed`.
        let is_enabled_here =
            |(_, entry): &(usize, HttpFilter<'m>)| entry.is_enabled(&visited.levels);
        if !self.sees_first_route || self.mutations().next().as_ref().is_none_or(is_enabled_here) {
            return Some(self.position);
        }

        let nearest_enabled = self.mutations().find(is_enabled_here);
        Some(nearest_enabled.map_or(0, |(index, _)| index))
    }

    /// The header mutations in front of the filter, the nearest first. Each makes Envoy choose the
    /// route anew, so the module sees the changes of all filters before it.
    fn mutations(&self) -> impl Iterator<Item = (usize, HttpFilter<'m>)> {
        let earlier = self
            .entries
            .iter()
            .copied()
            .enumerate()
            .take(self.position)
            .rev();
        earlier.filter(|(_, entry)| entry.is_header_mutation())
    }

    /// The filters from a position on that can change the route, other than this one and its
    /// readers.
    fn rerouters(&self, first: usize) -> impl DoubleEndedIterator<Item = (usize, HttpFilter<'m>)> {
        self.entries
            .iter()
            .copied()
            .enumerate()
            .skip(first)
            .filter(|(index, entry)| {
                *index != self.position
                    && !self.manifest.has_reader_at(self.chain, *index)
                    && entry.may_reroute()
            })
    }
}

/// Reports the filters that change the route, so that the settings of one route apply to a request
/// that takes another.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(rerouting) = Rerouting::new(manifest, filter) else {
        return;
    };
    let Some(manager) = ConnectionManager::from_index(manifest, rerouting.chain) else {
        return;
    };

    let table = manager.routes(manifest);
    if let Some(table) = &table {
        check_unprotected_routes(&rerouting, table, config, report);
    }

    let tables = table
        .as_ref()
        .map_or(manifest.routes.as_slice(), std::slice::from_ref);
    let has_metadata = |table: &Placed| RouteTable::from(&table.node).has_metadata();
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
    table: &Placed,
    config: &Config,
    report: &mut Report,
) {
    route_table::walk(&table.node, config, |visited| {
        let condition = visited.route().condition();
        let is_chosen_by_client = condition.headers().next().is_some() || condition.tests_query();
        if is_chosen_by_client
            && let Some(rerouter) = rerouting.unprotected_rerouter(visited, config)
        {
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
