//! Decides which routes of a connection manager are detached, and how the execution listener finds
//! them.
//!
//! A route is detached only if all that affects it is known to keep its meaning. Any other runs
//! inline.

use std::collections::{HashMap, HashSet};

use envoy_model::envoy::{ConnectionManager, FilterPosition, HttpFilter, RouteIds, RouteTable};
use envoy_model::meaning::{Difference, Hop, RouteChecker, Routing};
use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table::{self, RoutePosition, VisitedRoute};
use envoy_templates::snippet::has_direct_rule;
use envoy_yaml::{Manifest, Span};
use idempotency::config::{Config, Rule};
use serde_json::Value;

/// The decision for one connection manager.
pub struct Detachment<'m> {
    pub hop: Hop<'m>,
    /// In the order of their positions.
    pub pinned: Vec<PinnedRoute>,
    pub fallbacks: Vec<Fallback>,
    /// The names of `--vouch-for` that made a difference.
    pub used_vouches: Vec<String>,
}

/// A detached route of which the execution listener has a copy.
pub struct PinnedRoute {
    pub position: RoutePosition,
    pub id: String,
}

/// Requests of detached rules that run inline.
pub struct Fallback {
    /// The line of their route; `None` if this concerns every route of the manager.
    pub route_line: Option<usize>,
    pub causes: Vec<Difference>,
    /// The names of the rules.
    pub rules: Vec<String>,
}

/// A route that requests of detached rules may take.
struct CoveredRoute {
    position: Option<RoutePosition>,
    path: String,
    span: Span,
    id: String,
    /// All that its pinned copy would have of it.
    settings: Value,
    is_forwarding: bool,
    rules: Vec<String>,
    differences: Vec<Difference>,
}

/// What the decision depends on, besides the manager.
#[derive(Clone, Copy)]
pub struct Inputs<'m> {
    pub manifest: &'m Manifest,
    pub config: &'m Config,
    pub is_native: bool,
    pub vouched: &'m [String],
}

impl<'m> Detachment<'m> {
    /// Returns `None` if no rule uses an execution listener.
    pub fn decide(inputs: Inputs<'m>, position: FilterPosition<'m>) -> Option<Self> {
        inputs.config.rules_through_listener().next()?;

        let manager = position.manager;
        let mut hop = Hop {
            manifest: inputs.manifest,
            main: Some(manager),
            execution: manager,
            filters_in_front: position.in_front(),
            filters_behind: position.behind(),
            routing: Routing::pinned_behind(manager),
        };
        if !can_pin(inputs, &hop) {
            hop.routing = Routing::Repeated;
        }

        let mut detachment = Self {
            hop,
            pinned: Vec::new(),
            fallbacks: Vec::new(),
            used_vouches: Vec::new(),
        };
        detachment.sort_routes(inputs);
        Some(detachment)
    }

    /// Whether the execution listener has the whole table, and chooses the route again.
    pub fn is_repeated(&self) -> bool {
        self.hop.routing == Routing::Repeated
    }

    pub fn has_detached_route(&self) -> bool {
        self.is_repeated() || !self.pinned.is_empty()
    }

    pub fn is_detached(&self, position: RoutePosition) -> bool {
        self.is_repeated() || self.is_pinned(position)
    }

    pub fn is_pinned(&self, position: RoutePosition) -> bool {
        self.pinned
            .binary_search_by_key(&position, |route| route.position)
            .is_ok()
    }

    /// Gives each covered route to `pinned` or to `fallbacks`.
    fn sort_routes(&mut self, inputs: Inputs<'_>) {
        let mut routes = covered_routes(&self.hop, inputs.config);
        let mut for_all_routes = self.hop.listener_differences();
        if self.is_repeated() {
            // A listener that chooses again may take any of them.
            for_all_routes.extend(routes.drain(..).flat_map(|route| route.differences));
            for_all_routes.extend(table_source_differences(&self.hop));
        }

        // Envoy's own answer is the same inline. But the native module sends every request of a
        // rule.
        routes.retain(|route| route.is_forwarding || inputs.is_native);
        note_shared_ids(&mut routes);

        let mut causes = self.without_vouched(for_all_routes, inputs.vouched);
        if !causes.is_empty() {
            // A remedy for the listener alone would leave these routes inline.
            for route in routes {
                causes.extend(self.without_vouched(route.differences, inputs.vouched));
            }

            // The execution listener then has no route, and no request meets `execute_if`.
            self.hop.routing = Routing::pinned_behind(self.hop.execution);
            self.fallbacks.push(Fallback {
                route_line: None,
                causes,
                rules: inputs
                    .config
                    .rules_through_listener()
                    .map(|rule| rule.name.clone())
                    .collect(),
            });
            return;
        }

        for route in routes {
            let causes = self.without_vouched(route.differences, inputs.vouched);

            if causes.is_empty() {
                let id = route.id;
                let pinned = route.position.map(|position| PinnedRoute { position, id });
                self.pinned.extend(pinned);
            } else {
                self.fallbacks.push(Fallback {
                    route_line: Some(route.span.line),
                    causes,
                    rules: route.rules,
                });
            }
        }
    }

    fn without_vouched(
        &mut self,
        differences: Vec<Difference>,
        vouched: &[String],
    ) -> Vec<Difference> {
        let mut causes = Vec::new();

        for difference in differences.into_iter().flat_map(Difference::with_others) {
            if difference.is_vouched_for(vouched) {
                self.used_vouches.push(difference.name);
            } else {
                causes.push(difference);
            }
        }

        causes
    }
}

/// Whether each covered route can get an ID, and a copy that only this ID selects.
fn can_pin(inputs: Inputs<'_>, hop: &Hop<'_>) -> bool {
    let manager = hop.execution;
    let Some(table) = manager.static_routes() else {
        return false;
    };

    let rules = RuleSet::new(inputs.config);
    let takes_any_route = hop.may_change_target();
    let mut lists_covered_routes = true;
    route_table::walk(table, inputs.config, |visited| {
        let is_covered = takes_any_route || visited.overlap(&rules) != Overlap::No;
        lists_covered_routes &= visited.position.is_some() || !is_covered;
    });

    // A direct execution would carry the context to the service. Under a `header_prefix`, a pinned
    // listener would pass on Envoy's mark of an internal request.
    lists_covered_routes
        && !changes_route(&hop.filters_behind, manager)
        && !has_direct_rule(inputs.config)
        && inputs.manifest.header_prefix.is_none()
        && has_room_for_condition(inputs.config)
}

/// Whether `execute_if` can take the condition that asks for the mark of a route.
pub fn has_room_for_condition(config: &Config) -> bool {
    // The filter refuses a longer list.
    const MAX_CONDITIONS: usize = 4;

    config.execute_if.len() < MAX_CONDITIONS
}

/// Whether a filter may bring a covered request to a route that its rule doesn't match.
pub fn may_take_any_route(hop: &Hop<'_>) -> bool {
    hop.may_change_target() || changes_route(&hop.filters_behind, hop.execution)
}

/// Whether one of the filters behind the idempotency filter may give a request another route.
fn changes_route(filters: &[HttpFilter<'_>], manager: ConnectionManager<'_>) -> bool {
    let keeps_route = |filter: &HttpFilter<'_>| {
        let may_be_overridden = manager
            .inline_routes()
            .is_none_or(|table| filter.has_setting_below(table.node()));
        filter.keeps_incoming_route() && !may_be_overridden
    };

    filters
        .iter()
        .any(|filter| filter.may_reroute() && !keeps_route(filter))
}

/// Lists the routes that requests of detached rules may take, with their differences.
fn covered_routes(hop: &Hop<'_>, config: &Config) -> Vec<CoveredRoute> {
    let rules = RuleSet::new(config);
    let takes_any_route = may_take_any_route(hop);
    let takes = |visited: &VisitedRoute<'_, '_>, rule: &Rule| {
        takes_any_route
            || visited
                .find(&rules, |candidate| candidate.name == rule.name)
                .0
                != Overlap::No
    };

    let ids = RouteIds::new(hop.execution, &hop.filters_behind);
    let mut routes = Vec::new();
    for table in hop.execution.possible_tables(hop.manifest) {
        let checker = RouteChecker::new(hop, &table);

        route_table::walk(&table.node, config, |visited| {
            let names: Vec<String> = config
                .rules_through_listener()
                .filter(|rule| takes(visited, rule))
                .map(|rule| rule.name.clone())
                .collect();
            if names.is_empty() {
                return;
            }

            let mut settings = visited.route().node().clone();
            settings.remove("match");

            routes.push(CoveredRoute {
                position: visited.position,
                path: format!("{}{}", table.path, visited.path),
                span: visited.route().span(),
                id: ids.route_id(&visited.levels),
                settings: settings.to_json(),
                is_forwarding: visited.route().action().is_some(),
                rules: names,
                differences: checker.differences(visited),
            });
        });
    }

    routes
}

/// Gives a difference to the routes whose ID would stand for more than one copy.
fn note_shared_ids(routes: &mut [CoveredRoute]) {
    let mut first_settings = HashMap::new();
    let mut shared_ids = HashSet::new();
    for route in routes.iter() {
        let first = first_settings.entry(&route.id).or_insert(&route.settings);
        if **first != route.settings {
            shared_ids.insert(route.id.clone());
        }
    }

    for route in routes {
        if shared_ids.contains(&route.id) {
            let difference = Difference::for_shared_id((&route.path, route.span));
            route.differences.push(difference);
        }
    }
}

/// The differences of tables that are not in the manager, and that the execution listener takes as
/// they are. Such a table can change at any time, so it is unknown even if a file has it.
fn table_source_differences(hop: &Hop<'_>) -> Vec<Difference> {
    let Some(source) = Difference::from_route_source(hop.execution) else {
        return Vec::new();
    };

    let mut differences = vec![source];
    for table in hop.execution.possible_tables(hop.manifest) {
        differences.extend(Difference::from_internal_only_headers(
            RouteTable::from(&table.node),
            &table.path,
        ));
    }
    differences
}
