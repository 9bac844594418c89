//! The two listeners of a detached request. It goes from the clients' listener, which
//! has the filter, through the execution listener to the service.
//!
//! | walk | visits |
//! |---|---|
//! | `walk_covered` | in any table, the routes that a request of a detached rule may take |
//! | `walk_pinned` | in the clients' table, those of them that have a copy in the execution listener |
//! | `walk_execution` | the execution listener's own routes, whether they are such copies or not |

use std::collections::HashMap;

use envoy_model::envoy::{ConnectionManager, FilterPosition, GuardNeed, HttpFilter, Levels, Route};
use envoy_model::meaning::{Hop, Routing};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_templates::blocks::Pinning;
use envoy_yaml::{Filter, Manifest, NodeAtPath};
use idempotency::config::{Condition, Config};

/// The remedy for a generated pair that was edited.
pub const GENERATE: &str = "make the change in your original file, which doesn't have the filter. \
    Then generate this file again with `idempotency protect` or `envoy-snippet --into`";

pub struct ListenerPair<'m> {
    pub manifest: &'m Manifest,
    pub config: &'m Config,
    /// The rules that use the execution listener.
    pub rules: RuleSet<'m>,
    /// The filter in the listener for clients.
    pub main: Option<FilterPosition<'m>>,
    pub execution: ConnectionManager<'m>,
    /// What a request must meet to go to this execution listener.
    pub conditions: &'m [Condition],
    pub routes: &'m ExecutionRoutes<'m>,
}

/// The routes of an execution listener. They are read once for all filters that use the listener,
/// since it has copies of the routes of all of them.
pub struct ExecutionRoutes<'m> {
    /// The route tables that the listener may have.
    pub tables: Vec<NodeAtPath>,
    pub guard_need: Option<GuardNeed>,
    copies_by_id: HashMap<&'m str, Vec<RouteCopy<'m>>>,
}

impl<'m> ExecutionRoutes<'m> {
    pub fn new(manifest: &Manifest, execution: ConnectionManager<'m>) -> Self {
        Self {
            tables: execution.possible_tables(manifest),
            guard_need: GuardNeed::for_routes(execution),
            copies_by_id: copies_by_id(execution),
        }
    }
}

/// A route of a pinned execution listener.
pub struct RouteCopy<'m> {
    pub levels: Levels<'m>,
    /// Its place below the table.
    pub path: String,
}

impl<'m> ListenerPair<'m> {
    pub fn new(
        manifest: &'m Manifest,
        filter: &Filter,
        config: &'m Config,
        execution: ConnectionManager<'m>,
        routes: &'m ExecutionRoutes<'m>,
        conditions: &'m [Condition],
    ) -> Self {
        Self {
            manifest,
            config,
            rules: RuleSet::filtered(config, |rule| {
                rule.execute_timeout().is_some() && !rule.is_direct
            }),
            main: FilterPosition::for_filter(manifest, filter, config),
            execution,
            conditions,
            routes,
        }
    }

    pub fn hop(&self) -> Hop<'m> {
        let main = self.main.map(|main| main.manager);
        let routing = match main.filter(|_| self.execution.pinned_routes().is_some()) {
            Some(main) if self.execution.reads_client_header() => Routing::pinned_behind(main),
            Some(_) => Routing::Pinned {
                has_client_address: false,
            },
            None => Routing::Repeated,
        };

        Hop {
            manifest: self.manifest,
            main,
            execution: self.execution,
            filters_in_front: self.earlier_filters(),
            filters_behind: self.execution.http_filters(),
            routing,
        }
    }

    /// The route tables that the listener for clients may have.
    pub fn main_tables(&self) -> Vec<NodeAtPath> {
        self.main
            .map(|main| main.manager.possible_tables(self.manifest))
            .unwrap_or_default()
    }

    /// Visits the detached routes in one of [`Self::main_tables`].
    pub fn walk_pinned(&self, table: &NodeAtPath, mut visit: impl FnMut(&VisitedRoute<'_, '_>)) {
        self.walk_covered(table, |visited| {
            if !visited.route().lacks_detached_mark(self.conditions) {
                visit(visited);
            }
        });
    }

    /// Finds the routes of a pinned execution listener that take the requests of this one.
    pub fn copies_of(&self, route: Route<'_>) -> &[RouteCopy<'m>] {
        route
            .pinned_id()
            .and_then(|id| self.routes.copies_by_id.get(id))
            .map_or(&[], Vec::as_slice)
    }

    /// Visits the routes of one of the execution listener's tables. A pinned copy doesn't show
    /// which requests it takes, so it has those of its original.
    pub fn walk_execution(&self, table: &NodeAtPath, mut visit: impl FnMut(&VisitedRoute<'_, '_>)) {
        if self.hop().routing == Routing::Repeated {
            return route_table::walk(&table.node, self.config, visit);
        }

        for main_table in self.main_tables() {
            self.walk_pinned(&main_table, |original| {
                for copy in self.copies_of(original.route()) {
                    visit(&original.copied_to(copy.levels, copy.path.clone()));
                }
            });
        }
    }

    pub fn earlier_filters(&self) -> Vec<HttpFilter<'m>> {
        self.main.map(FilterPosition::in_front).unwrap_or_default()
    }

    /// The filters behind the idempotency filter, including the router.
    pub fn later_filters(&self) -> Vec<HttpFilter<'m>> {
        self.main.map(FilterPosition::behind).unwrap_or_default()
    }

    /// Visits the routes that a detached request may take. An uncertain match counts, because the
    /// client chooses the spelling of its path. The routes that `idempotency run` adds for requests
    /// which the filter lets pass are left out, and so are the pause routes.
    pub fn walk_covered(&self, table: &NodeAtPath, mut visit: impl FnMut(&VisitedRoute<'_, '_>)) {
        let entry = self.main.and_then(FilterPosition::entry);

        route_table::walk(&table.node, self.config, |visited| {
            if visited.runs(entry)
                && !visited.route().reads_verdict()
                && !visited.route().is_pause()
                && visited.overlap(&self.rules) != Overlap::No
            {
                visit(visited);
            }
        });
    }
}

/// Groups the routes of a pinned execution listener by the ID that they require.
fn copies_by_id(execution: ConnectionManager<'_>) -> HashMap<&str, Vec<RouteCopy<'_>>> {
    let mut copies: HashMap<_, Vec<_>> = HashMap::new();
    let Some(table) = execution.pinned_routes() else {
        return copies;
    };

    for (host_path, host) in table.hosts_with_paths() {
        for (route_path, copy) in host.routes_with_paths() {
            if let Some(id) = copy.required_value(Pinning::ROUTE_ID_HEADER) {
                copies.entry(id).or_default().push(RouteCopy {
                    levels: [copy.node(), host.node(), table.node()],
                    path: format!("{host_path}{route_path}"),
                });
            }
        }
    }

    copies
}
