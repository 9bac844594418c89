//! Checks that a pinned execution listener has a true copy of each detached route.

use envoy_config::blocks::Pinning;
use serde_json::{Value, json};

use super::routes_and_filters::route_effect;
use super::stale::{self, ADVICE};
use crate::codes::Code;
use crate::model::envoy::{Levels, Route};
use crate::report::Report;
use crate::rules::detour::Detour;

pub fn check(detour: &Detour<'_>, report: &mut Report) {
    let Some(table) = detour.execution.pinned_routes() else {
        return;
    };

    for route in table.virtual_hosts().flat_map(|host| host.routes()) {
        if route.required_value(Pinning::ROUTE_ID_HEADER).is_none() {
            let message = "this route of the execution listener takes requests that the listener for clients gave another route";
            report.error(
                Code::ExecuteRoutes,
                (detour.execution.path(), route.span()),
                message,
                ADVICE,
            );
        }
    }

    detour.walk_pinned(|visited, table_path| {
        let copies = detour.copies_of(visited.route());
        let copied: Vec<Value> = copies.iter().flat_map(|copy| effects(detour, &copy.levels)).collect();

        if copied != effects(detour, &visited.levels) {
            report.error(
                Code::ExecuteRoutes,
                (table_path, visited.route().span()),
                "the execution listener has no copy of this route with the same settings: a detached request goes elsewhere, or \
                 nowhere",
                ADVICE,
            );
        } else {
            stale::check_route(detour, visited, &copies, table_path, report);
        }
    });
    stale::check_manager(detour, report);
}

/// Describes what a route does with a request, once for each of its weighted clusters. It leaves out
/// what decides only whether a request gets there.
fn effects(detour: &Detour<'_>, levels: &Levels<'_>) -> Vec<Value> {
    let [route, ..] = levels;
    let route = Route::from(*route);

    let mut effect = route_effect(levels, &detour.later_filters());
    remove_field(&mut effect, "/0/0/route", "weightedClusters");
    remove_field(&mut effect, "/0/1", "requireTls");
    let path = route
        .rewrites_matched_path()
        .then(|| route.condition().path_as_json());

    let mut clusters: Vec<Value> = route
        .action()
        .into_iter()
        .flat_map(|action| action.weighted_clusters())
        .map(|cluster| cluster.level().node().to_json())
        .collect();
    if clusters.is_empty() {
        clusters.push(Value::Null);
    }

    for cluster in &mut clusters {
        remove_field(cluster, "", "weight");
    }
    clusters
        .iter()
        .map(|cluster| json!([path, effect, cluster]))
        .collect()
}

fn remove_field(value: &mut Value, pointer: &str, name: &str) {
    if let Some(Value::Object(fields)) = value.pointer_mut(pointer) {
        fields.remove(name);
    }
}
