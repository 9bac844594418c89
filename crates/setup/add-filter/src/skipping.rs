//! Decides which requests of a connection manager skip our filters.

use envoy_model::envoy::{ConnectionManager, FilterPosition};
use envoy_model::meaning::{Change, Effects};
use envoy_model::paths::route_table::{self, VisitedRoute};
use envoy_templates::blocks::Uncovered;
use envoy_yaml::edit::{EditError, Part};
use idempotency::http::header_names::REMOVED;

use crate::detachment::Inputs;

/// Paths count only if nothing takes a rule or a claim to another path. With
/// `trusts_unseen_routes`, the user says so of the routes that are not in the file.
pub fn uncovered(
    inputs: Inputs<'_>,
    position: FilterPosition<'_>,
    names_rule: bool,
    trusts_unseen_routes: bool,
) -> Uncovered {
    let knows_routes = has_all_routes(position.manager) || trusts_unseen_routes;

    if knows_routes && !names_rule && !may_hide_redirect(inputs, position) {
        Uncovered::by_method_and_path(inputs.config)
    } else {
        Uncovered::BY_METHOD
    }
}

/// Whether a route may name a rule, which then covers every unsafe method.
pub fn may_name_rule(inputs: Inputs<'_>, manager: ConnectionManager<'_>, names_rule: bool) -> bool {
    inputs.config.route_metadata && (!has_all_routes(manager) || names_rule)
}

/// Lets the manager remove the module's own headers and the `carriers` from every request, which
/// a filter can't do for those that skip it.
pub fn remove_own_headers(manager: &mut Part, carriers: &[String]) -> Result<(), EditError> {
    let names = REMOVED
        .into_iter()
        .chain(carriers.iter().map(String::as_str));

    let mut text = include_str!("../parts/own-headers.yaml").to_owned() + "  mutations:";
    for name in names {
        text += "\n  - remove: ";
        text += name;
    }

    manager.push("early_header_mutation_extensions", Part::parse(&text)?);
    Ok(())
}

fn has_all_routes(manager: ConnectionManager<'_>) -> bool {
    manager.static_routes().is_some()
}

/// Whether a route in the file names a rule. Metadata that the module can't read counts too, since
/// it must refuse those requests.
pub fn names_rule(inputs: Inputs<'_>, manager: ConnectionManager<'_>) -> bool {
    any_route(inputs, manager, |visited| {
        let metadata = visited.route().metadata();
        metadata.is_some_and(|metadata| !metadata.is_off() || metadata.rule().value.is_some())
    })
}

/// Whether a route may redirect a request internally without the matcher's knowledge.
fn may_hide_redirect(inputs: Inputs<'_>, position: FilterPosition<'_>) -> bool {
    let manager = position.manager;
    let may_lack_header = Effects::on_redirect_header(position) != Change::No;

    let redirects = |visited: &VisitedRoute<'_, '_>| {
        let action = visited.route().action();
        action.is_some_and(|action| action.internal_redirect_span().is_some())
    };
    may_lack_header && (!has_all_routes(manager) || any_route(inputs, manager, redirects))
}

fn any_route(
    inputs: Inputs<'_>,
    manager: ConnectionManager<'_>,
    test: impl Fn(&VisitedRoute<'_, '_>) -> bool,
) -> bool {
    let mut is_found = false;

    for table in manager.possible_tables(inputs.manifest) {
        route_table::walk(&table.node, inputs.config, |visited| {
            is_found |= test(visited)
        });
    }

    is_found
}
