//! Checks that a pinned execution listener has a true copy of each detached route.

use envoy_model::envoy::{HttpFilter, Levels, Route};
use envoy_templates::blocks::Pinning;
use envoy_yaml::NodeAtPath;
use serde_json::{Value, json};

use super::routes_and_filters::route_effect;
use super::stale::{self, Originals};
use crate::codes::Code;
use crate::report::Report;
use crate::rules::listener_pair::{GENERATE, ListenerPair};

pub fn check(pair: &ListenerPair<'_>, report: &mut Report) {
    let Some(table) = pair.execution.pinned_routes() else {
        return;
    };

    for route in table.virtual_hosts().flat_map(|host| host.routes()) {
        if route.required_value(Pinning::ROUTE_ID_HEADER).is_none() && !route.is_pause() {
            let message = "this route of the execution listener takes requests that the listener for clients gave another route";
            report.error(
                Code::ExecuteRoutes,
                (pair.execution.path(), route.span()),
                message,
                GENERATE,
            );
        }
    }

    for main_table in pair.main_tables() {
        check_originals(pair, &main_table, report);
    }
    stale::check_manager(pair, report);
}

/// Compares each detached route in a table of the listener for clients with its copies.
fn check_originals(pair: &ListenerPair<'_>, table: &NodeAtPath, report: &mut Report) {
    let later_filters = pair.later_filters();
    let originals = Originals::new(pair, table);

    pair.walk_pinned(table, |visited| {
        let copies = pair.copies_of(visited.route());
        let copied: Vec<Value> = copies
            .iter()
            .flat_map(|copy| effects(&copy.levels, &later_filters))
            .collect();

        if copied == effects(&visited.levels, &later_filters) {
            originals.check_route(visited, copies, report);
        } else {
            let message = "the execution listener has no copy of this route with the same \
                           settings: a detached request goes elsewhere, or nowhere";
            let at = (table.path.as_str(), visited.route().span());
            report.error(Code::ExecuteRoutes, at, message, GENERATE);
        }
    });
}

/// Describes what a route does with a request, once for each of its weighted clusters. It leaves
/// out what decides only whether a request gets there.
fn effects(levels: &Levels<'_>, later_filters: &[HttpFilter<'_>]) -> Vec<Value> {
    let [route, ..] = levels;
    let route = Route::from(*route);

    let mut effect = route_effect(levels, later_filters);
    remove_field(&mut effect, "/0/0/route", "weightedClusters");
    remove_field(&mut effect, "/0/0/route", "priority");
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
