//! The two listeners of a detached request. Its *detour* leads from the clients' listener, which
//! has the filter, through the execution listener to the service.

use idempotency::config::Config;
use idempotency_manifest::{Filter, Manifest, Placed};

use crate::model::envoy::{ConnectionManager, HttpFilter};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, VisitedRoute};

/// The way of a detached request: from the clients' listener (`main`) through the execution
/// listener.
pub struct Detour<'m> {
    pub manifest: &'m Manifest,
    pub config: &'m Config,
    /// The rules that use the execution listener.
    pub rules: RuleSet<'m>,
    /// The manager that has the filter, and the filter's position in it.
    pub main: Option<(ConnectionManager<'m>, usize)>,
    pub execution: ConnectionManager<'m>,
    /// The route tables that the execution listener may have.
    pub tables: Vec<Placed>,
}

impl<'m> Detour<'m> {
    pub fn new(
        manifest: &'m Manifest,
        filter: &Filter,
        config: &'m Config,
        execution: ConnectionManager<'m>,
    ) -> Self {
        Self {
            manifest,
            config,
            rules: RuleSet::filtered(config, |rule| {
                rule.execute_timeout().is_some() && !rule.is_direct
            }),
            main: ConnectionManager::containing(manifest, filter),
            execution,
            tables: execution.possible_tables(manifest),
        }
    }

    pub fn earlier_filters(&self) -> Vec<HttpFilter<'m>> {
        let Some((main, position)) = self.main else {
            return Vec::new();
        };

        main.http_filters().into_iter().take(position).collect()
    }

    /// The filters behind the idempotency filter, including the router.
    pub fn later_filters(&self) -> Vec<HttpFilter<'m>> {
        let Some((main, position)) = self.main else {
            return Vec::new();
        };

        main.http_filters().into_iter().skip(position + 1).collect()
    }

    /// Visits the routes that a detached request may take. An uncertain match counts, because the
    /// client chooses the spelling of its path. The routes that `idempotency run` adds for requests
    /// which the filter lets pass are left out.
    pub fn walk(&self, table: &Placed, mut visit: impl FnMut(&VisitedRoute<'_, '_>)) {
        let entry = self
            .main
            .and_then(|(main, position)| main.http_filters().get(position).copied());

        route_table::walk(&table.node, self.config, |visited| {
            if visited.runs(entry)
                && !visited.route().reads_verdict()
                && visited.overlap(&self.rules) != Overlap::No
            {
                visit(visited);
            }
        });
    }
}
