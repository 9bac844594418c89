//! Builds the resources with which a gateway detaches `/pay`, in the shape that the chart gives
//! them.
//!
//! A table is the name of one of the gateway's route tables. Its execution listener is a copy of
//! that in `envoy/detached.yaml`, with the retry guard, and gets the table from the control plane.

use serde_json::{Value, json};
use testkit::manifests::{READER, buffer, edit, plugin, policy, resource};
use testkit::merge::parse_yaml;

use crate::read;
use crate::unprotected::INGRESS;

/// The plugins and the `EnvoyFilter` of Istio's gateway, with an execution listener for each table.
pub fn istio(tables: &[&str]) -> String {
    let mut patches = Vec::new();
    for (number, table) in tables.iter().enumerate() {
        for (kind, value) in [
            ("CLUSTER", cluster(number)),
            ("LISTENER", listener(number, table)),
        ] {
            patches
                .push(json!({ "applyTo": kind, "patch": { "operation": "ADD", "value": value } }));
        }
    }

    let spec = format!(
        "workloadSelector: {{ labels: {{ istio: ingressgateway }} }}\nconfigPatches: {}",
        Value::from(patches)
    );
    plugin(
        "WasmPlugin",
        "r",
        &format!("{INGRESS}\npriority: 1"),
        READER,
    ) + &plugin("WasmPlugin", "f", INGRESS, &configuration(tables))
        + &resource("EnvoyFilter", "e", &spec)
}

/// The policies and the `EnvoyProxy` of the Gateway `eg`, with an execution listener for each
/// table.
pub fn envoy_gateway(tables: &[&str]) -> String {
    let listeners = tables.iter().enumerate();
    let listeners: Vec<_> = listeners
        .map(|(number, table)| listener(number, table))
        .collect();
    let clusters: Vec<_> = (0..tables.len()).map(cluster).collect();
    let bootstrap = json!({
        "bootstrap_extensions": example()["bootstrap_extensions"],
        "static_resources": { "listeners": listeners, "clusters": clusters },
    });

    let extension = edit(
        &policy("p", &[READER, &configuration(tables)]),
        "kind: HTTPRoute, name: pay",
        "kind: Gateway, name: eg",
    );
    let spec = format!("bootstrap:\n  type: Merge\n  value: |\n    {bootstrap}");
    extension + &buffer() + &resource("EnvoyProxy", "e", &spec)
}

fn example() -> Value {
    parse_yaml(&read("envoy/detached.yaml"))
}

/// The filter's configuration. The first table gives `execute_cluster`, and the others
/// `execute_else`.
fn configuration(tables: &[&str]) -> String {
    let mut targets = tables.iter().enumerate().map(|(number, table)| {
        json!({
            "execute_cluster": format!("execute-{number}"),
            "execute_if": [{ "property": ["xds", "filter_chain_name"], "equals": table }],
        })
    });

    let mut config = targets.next().unwrap();
    if tables.len() > 1 {
        config["execute_else"] = targets.collect();
    }
    config["body_from"] = json!("reader");
    config["store"] = json!({ "shared_data": {} });
    config["defaults"] = parse_yaml(
        "{ scope: [{ header: a }], on_abandoned: retain, execution: detached, execute_timeout: 3s }",
    );
    config["rules"] = parse_yaml("[{ name: pay, match: { path: { prefix: /pay } } }]");
    config.to_string()
}

/// The cluster that leads to the execution listener with this number.
fn cluster(number: usize) -> Value {
    let example = example();
    let clusters = example["static_resources"]["clusters"].as_array().unwrap();
    let execution = clusters
        .iter()
        .find(|cluster| cluster["name"] == "idempotency-execute");

    let mut cluster = execution.unwrap().clone();
    cluster["name"] = json!(format!("execute-{number}"));
    cluster["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"]["address"] = json!({ "envoy_internal_address": { "server_listener_name": format!("execute-{number}") } });
    cluster
}

fn listener(number: usize, table: &str) -> Value {
    let example = example();
    let listeners = example["static_resources"]["listeners"].as_array().unwrap();
    let execution = listeners.iter().find(|listener| {
        listener["internal_listener"].is_object()
            && listener.to_string().contains("execution_report")
    });

    let mut listener = execution.unwrap().clone();
    listener["name"] = json!(format!("execute-{number}"));

    let manager = &mut listener["filter_chains"][0]["filters"][0]["typed_config"];
    manager.as_object_mut().unwrap().remove("route_config");
    manager["rds"] = json!({ "route_config_name": table, "config_source": { "ads": {} } });
    listener
}
