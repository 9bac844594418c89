//! The filters and clusters of `EnvoyExtensionPolicy` resources.

use serde_json::{Value, json};

use super::attachment;
use crate::mesh::fields::{known, list, name, namespace, text, unknown};
use crate::mesh::kubernetes::{Cluster, host};
use crate::mesh::xds::{V8, WASM_TYPE, service_cluster, string_value};

#[derive(Default)]
pub struct Extensions {
    pub filters: Vec<Value>,
    pub clusters: Vec<Value>,
}

/// [Several policies]
pub fn for_route(
    cluster: &Cluster,
    gateway: &Value,
    route: &Value,
    envoy_proxy: &Value,
) -> Extensions {
    let [own, parent] =
        [route, gateway].map(|target| attachment::policy(cluster, "EnvoyExtensionPolicy", target));
    let inherits = own.is_none_or(|own| match text(&own["spec"]["mergeType"]) {
        "" => false,
        "JSONMerge" | "StrategicMerge" => true,
        _ => unknown("mergeType", own),
    });
    assert!(
        parent.is_none_or(|parent| parent["spec"]["mergeType"].is_null()),
        "mergeType needs a route as its target"
    );

    let policies: Vec<&Value> = own.into_iter().chain(parent.filter(|_| inherits)).collect();
    for policy in &policies {
        known(
            &policy["spec"],
            "targetRefs mergeType wasm dynamicModule lua backends",
        );
    }

    // A list comes whole from the most specific policy that has it.
    let entries = |field: &'static str| {
        let owner = policies
            .iter()
            .copied()
            .find(|policy| !list(&policy["spec"][field]).is_empty());
        owner.into_iter().flat_map(move |policy| {
            let prefix = format!(
                "envoyextensionpolicy/{}/{}",
                namespace(policy),
                name(policy)
            );
            list(&policy["spec"][field])
                .iter()
                .enumerate()
                .map(move |(index, entry)| (prefix.clone(), index, entry))
        })
    };

    let mut extensions = Extensions::default();
    let mut add = |kind: &str, unique: &str, config: Value| {
        let name = format!("envoy.filters.http.{kind}/{unique}");
        extensions
            .filters
            .push(json!({"name": name, "disabled": true, "typed_config": config}));
    };
    for (prefix, index, entry) in entries("lua") {
        add("lua", &format!("{prefix}/lua/{index}"), lua(entry));
    }
    for (prefix, index, entry) in entries("wasm") {
        let unique = format!("{prefix}/wasm/{index}");
        add("wasm", &unique, wasm(cluster, &unique, entry));
    }
    for (prefix, index, entry) in entries("dynamicModule") {
        add(
            "dynamic_modules",
            &format!("{prefix}/dynamic-module/{index}"),
            dynamic_module(envoy_proxy, entry),
        );
    }

    extensions.clusters.extend(
        entries("backends").map(|(prefix, _, entry)| backend(cluster, gateway, &prefix, entry)),
    );
    extensions
}

fn lua(entry: &Value) -> Value {
    let code = &known(entry, "type inline")["inline"];
    json!({"@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", "default_source_code": {"inline_string": code}})
}

/// [VM] [Environment] [Failure policy] [Configuration] [Download]
fn wasm(cluster: &Cluster, unique: &str, entry: &Value) -> Value {
    let code = known(
        &known(entry, "name rootID failOpen code config env")["code"],
        "type image pullPolicy",
    );
    let url = text(&known(&code["image"], "url sha256")["url"]);
    let file = cluster
        .pull(url)
        .unwrap_or_else(|| panic!("Envoy Gateway can't pull {url}"));
    let host_keys = known(&entry["env"], "hostKeys").get("hostKeys");

    let mut filter = json!({"@type": WASM_TYPE, "config": {
        "name": entry["name"].as_str().unwrap_or(unique),
        "root_id": text(&entry["rootID"]),
        "configuration": entry.get("config").map(string_value),
        "vm_config": {
            "vm_id": unique,
            "runtime": V8,
            "code": {"local": {"filename": file}},
            "environment_variables": host_keys.map(|keys| json!({"host_env_keys": keys})),
        },
    }});
    if entry["failOpen"] == true {
        filter["config"]["fail_open"] = json!(true);
    }
    filter
}

/// [Native module]
fn dynamic_module(envoy_proxy: &Value, entry: &Value) -> Value {
    let called = &known(entry, "name filterName config")["name"];
    let module = list(&envoy_proxy["dynamicModules"])
        .iter()
        .find(|module| module["name"] == *called);
    let module = known(
        module.unwrap_or_else(|| panic!("the EnvoyProxy has no module {called}")),
        "name source",
    );

    json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter",
        "dynamic_module_config": {"module": {"local": {"filename": known(&module["source"], "type local")["local"]["path"]}}},
        "filter_name": entry["filterName"],
        "filter_config": string_value(&entry["config"]),
    })
}

/// [Cluster names] [Protocol]
fn backend(cluster: &Cluster, gateway: &Value, prefix: &str, entry: &Value) -> Value {
    let reference = known(&known(entry, "name backendRef")["backendRef"], "name port");
    let service = cluster
        .get("Service", namespace(gateway), text(&reference["name"]))
        .expect("the backend's Service");
    let port = list(&service["spec"]["ports"])
        .iter()
        .find(|port| port["port"] == reference["port"]);
    let is_http2 = matches!(
        text(&port.expect("the backend's port")["appProtocol"]),
        "kubernetes.io/h2c" | "grpc"
    );

    let own = format!(
        "{prefix}/backend/{}/gateway/{}/{}/0",
        text(&entry["name"]),
        namespace(gateway),
        name(gateway)
    );
    service_cluster(&own, &host(service), is_http2)
}
