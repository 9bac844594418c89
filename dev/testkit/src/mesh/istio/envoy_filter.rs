//! The patches of `EnvoyFilter` resources.

use serde_json::Value;

use super::attachment::{attaches, is_in_root};
use super::routes::table_name;
use crate::mesh::configuration::Configuration;
use crate::mesh::fields::{known, list, merge_messages, text, unknown, walk};
use crate::mesh::kubernetes::Cluster;
use crate::mesh::workload::{Role, Workload};
use crate::mesh::xds::HCM;

const PROTOCOL_OPTIONS: &str = "typed_extension_protocol_options";

/// In the order in which they are applied.
pub fn attached<'a>(cluster: &'a Cluster, workload: &Workload) -> Vec<&'a Value> {
    let mut filters: Vec<&Value> = cluster.all("EnvoyFilter").collect();
    filters.retain(|filter| {
        let spec = known(
            &filter["spec"],
            "workloadSelector targetRefs configPatches priority",
        );
        attaches(
            filter,
            &known(&spec["workloadSelector"], "labels")["labels"],
            workload,
        )
    });
    filters.sort_by_key(|filter| {
        (
            filter["spec"]["priority"].as_i64().unwrap_or(0),
            !is_in_root(filter),
        )
    });
    filters
}

/// [Patches] An added listener gets no other patch, so only the first listener is changed.
pub fn patch(configuration: &mut Configuration, role: Role, filters: &[&Value]) {
    for entry in filters
        .iter()
        .flat_map(|filter| list(&filter["spec"]["configPatches"]))
    {
        let place = known(
            &known(entry, "applyTo match patch")["match"],
            "context listener cluster routeConfiguration",
        );
        let listener = known(&place["listener"], "name filterChain");
        // [Names]
        let is_own_name = role == Role::Waypoint && listener["name"] == "main_internal";
        if !listener["name"].is_null() && !is_own_name {
            unknown("listener", listener);
        }
        let network = &known(&listener["filterChain"], "filter")["filter"];
        let neighbour = &known(&known(network, "name subFilter")["subFilter"], "name")["name"];
        let value = &known(&entry["patch"], "operation value")["value"];
        match (text(&entry["applyTo"]), text(&entry["patch"]["operation"])) {
            ("EXTENSION_CONFIG", "ADD") => {
                let name = text(&known(value, "name typed_config")["name"]);
                configuration
                    .extensions
                    .insert(name.to_owned(), value["typed_config"].clone());
            }
            _ if !is_in_context(&place["context"], role) => {}
            ("CLUSTER", "ADD") => configuration.clusters.push(value.clone()),
            ("CLUSTER", "MERGE") if role == Role::Gateway => {
                let of_service = format!(
                    "||{}",
                    text(&known(&place["cluster"], "service")["service"])
                );
                let clusters = configuration.clusters.iter_mut();
                // A merge replaces each entry of this map whole.
                let options = known(value, PROTOCOL_OPTIONS)[PROTOCOL_OPTIONS]
                    .as_object()
                    .expect("options");
                for cluster in
                    clusters.filter(|cluster| text(&cluster["name"]).ends_with(&of_service))
                {
                    options
                        .iter()
                        .for_each(|(name, entry)| cluster[PROTOCOL_OPTIONS][name] = entry.clone());
                }
            }
            ("LISTENER", "ADD") => configuration.listeners.push(value.clone()),
            _ if place["context"] == "SIDECAR_OUTBOUND" => unknown("patch", entry),
            ("HTTP_ROUTE", "MERGE") => {
                merge_into_routes(configuration, role, &place["routeConfiguration"], value);
            }
            ("HTTP_FILTER", "INSERT_FIRST") if network["name"] == HCM => {
                let filters =
                    &mut connection_manager(configuration)["typed_config"]["http_filters"];
                filters
                    .as_array_mut()
                    .expect("filters")
                    .insert(0, value.clone());
            }
            ("LISTENER", "MERGE") => merge_messages(&mut configuration.listeners[0], value),
            ("NETWORK_FILTER", "MERGE") if network["name"] == HCM => {
                merge_messages(connection_manager(configuration), value);
            }
            ("HTTP_FILTER", operation @ ("INSERT_BEFORE" | "INSERT_AFTER"))
                if network["name"] == HCM && !neighbour.is_null() =>
            {
                let filters =
                    &mut connection_manager(configuration)["typed_config"]["http_filters"];
                let filters = filters.as_array_mut().expect("filters");
                if let Some(at) = filters
                    .iter()
                    .position(|filter| filter["name"] == *neighbour)
                {
                    filters.insert(at + usize::from(operation == "INSERT_AFTER"), value.clone());
                }
            }
            _ => unknown("patch", entry),
        }
    }

    share_route_table(configuration, role);
}

/// Every route of the model has the action `ROUTE`.
fn merge_into_routes(configuration: &mut Configuration, role: Role, place: &Value, value: &Value) {
    let wanted = known(
        &known(&known(place, "name vhost")["vhost"], "route")["route"],
        "name action",
    );
    if !matches!(text(&wanted["action"]), "" | "ROUTE") {
        unknown("action", &wanted["action"]);
    }
    if !place["name"].is_null() && place["name"] != table_name(role) {
        return;
    }

    let hosts =
        &mut connection_manager(configuration)["typed_config"]["route_config"]["virtual_hosts"];
    for host in hosts.as_array_mut().expect("hosts") {
        for route in host["routes"].as_array_mut().expect("routes") {
            if wanted["name"].is_null() || wanted["name"] == route["name"] {
                merge_messages(route, value);
            }
        }
    }
}

/// Stands for RDS: an added listener that asks for the table of the first one gets a copy.
fn share_route_table(configuration: &mut Configuration, role: Role) {
    let table = connection_manager(configuration)["typed_config"]["route_config"].clone();

    for listener in &mut configuration.listeners[1..] {
        walk(listener, &mut |settings| {
            let Some(rds) = settings
                .as_object_mut()
                .and_then(|fields| fields.remove("rds"))
            else {
                return;
            };
            if rds["route_config_name"] != table_name(role) {
                unknown("route table", &rds);
            }
            settings["route_config"] = table.clone();
        });
    }
}

/// [Match]
fn is_in_context(context: &Value, role: Role) -> bool {
    match text(context) {
        "GATEWAY" => role == Role::Gateway,
        "SIDECAR_INBOUND" => role != Role::Gateway,
        "SIDECAR_OUTBOUND" => role == Role::Sidecar,
        "WAYPOINT" => false,
        _ => unknown("context", context),
    }
}

fn connection_manager(configuration: &mut Configuration) -> &mut Value {
    let filters = configuration.listeners[0]["filter_chains"][0]["filters"].as_array_mut();
    filters
        .and_then(|filters| filters.last_mut())
        .expect("the connection manager")
}
