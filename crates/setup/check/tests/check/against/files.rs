//! `validate --against` compares what surrounds the filter's configuration too: the VM, the
//! clusters and the store service, in bootstraps, dumps and Kubernetes resources.
//!
//! An error means that retries lose their records, and a warning that they may.

use std::net::SocketAddr;

use serde_json::{Value, json};
use testkit::envoy::config::endpoints;
use testkit::merge::parse_yaml;

use super::summary;
use crate::harness::Check;
use crate::{Scratch, read};

/// The report on the new file.
fn compare(old: &str, new: &str) -> Value {
    let scratch = Scratch::new();
    let (old, new) = (scratch.put("old.yaml", old), scratch.put("new.yaml", new));
    Check::new([new]).against(old).run_json().json()["files"][0].clone()
}

#[track_caller]
fn edited(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{from}");
    text.replace(from, to)
}

/// The smallest configuration of the filter.
fn plugin() -> Value {
    json!({ "store": { "shared_data": {} }, "rules": [{ "name": "pay", "scope": "shared" }] })
}

fn wasm_plugin(name: &str, config: &Value) -> String {
    let spec = json!({ "url": "oci://registry.example/idempotency", "pluginName": "root", "pluginConfig": config });
    let metadata = json!({ "name": name, "namespace": "shop" });
    format!(
        "---\napiVersion: extensions.istio.io/v1alpha1\nkind: WasmPlugin\nmetadata: {metadata}\nspec: {spec}\n"
    )
}

/// A `/config_dump` with a listener for each of these plugins.
fn dump(plugins: &[Value]) -> String {
    let listener = |(index, plugin): (usize, &Value)| {
        let wasm = json!({ "@type": "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm", "config": plugin });
        let manager = json!({
            "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            "http_filters": [{ "name": "wasm", "typed_config": wasm }],
        });
        let chain = json!({ "filters": [{ "name": "http", "typed_config": manager }] });
        json!({ "active_state": { "listener": { "name": format!("l{index}"), "filter_chains": [chain] } } })
    };
    let listeners: Vec<Value> = plugins.iter().enumerate().map(listener).collect();
    let kind = "type.googleapis.com/envoy.admin.v3.ListenersConfigDump";
    json!({ "configs": [{ "@type": kind, "dynamic_listeners": listeners }] }).to_string()
}

/// A Wasm plugin as a dump shows it. Istio names it `NAMESPACE.NAME`.
fn loaded(name: &str, config: &Value) -> Value {
    let value = json!({ "@type": "type.googleapis.com/google.protobuf.StringValue", "value": config.to_string() });
    json!({ "name": name, "root_id": "root", "vm_config": {}, "configuration": value })
}

#[test]
fn changes_around_the_plugin_configuration_are_compared() {
    let (table, redis) = (read("envoy/embedded.yaml"), read("envoy/redis.yaml"));
    let named = edited(
        &table,
        "\"shared_data\": {",
        "\"shared_data\": { \"namespace\": \"a\",",
    );
    let route = "- match: { prefix: \"/\" }\n";
    let off = format!(
        "{route}                metadata: {{ filter_metadata: {{ idempotency: {{ off: true }} }} }}\n"
    );

    // Each row has a file, a text, its replacement, and the finding. The embedded table belongs to
    // its VM, and without a `namespace` also to its plugin. The fourth row renames only the entry
    // of `http_filters`.
    #[rustfmt::skip]
    let rows = [
        (&table, "vm_id: idempotency", "vm_id: other", "error changed-store"),
        (&table, "root_id: idempotency", "root_id: other", "error changed-store"),
        (&table, "  name: idempotency", "  name: other", "error changed-store"),
        (&table, "- name: idempotency", "- name: other", ""),
        (&named, "root_id: idempotency", "root_id: other", ""),
        (&named, "vm_id: idempotency", "vm_id: other", "error changed-store"),
        (&table, route, &off, "error changed-route"),
        (&redis, "vm_id: idempotency", "vm_id: other", ""),
        (&redis, "redis-link", "renamed", ""),
        (&redis, "port_value: 6379", "port_value: 6380", "warning changed-store"),
    ];
    for (old, from, to, expected) in rows {
        let report = compare(old, &edited(old, from, to));
        assert_eq!(summary(&report), expected, "{to}: {report:#}");
    }
}

#[test]
fn a_second_server_behind_the_link_takes_some_of_the_keys() {
    let old = parse_yaml(&read("envoy/redis.yaml"));
    let mut new = old.clone();

    let clusters = new["static_resources"]["clusters"].as_array_mut().unwrap();
    let is_redis = |cluster: &&mut Value| cluster.to_string().contains("6379");
    let redis = clusters.iter_mut().find(is_redis).unwrap();
    let servers = &mut redis["load_assignment"]["endpoints"][0]["lb_endpoints"];
    let second = parse_yaml(&servers[0].to_string().replace("6379", "6380"));
    servers.as_array_mut().unwrap().push(second);

    let report = compare(&old.to_string(), &new.to_string());
    assert_eq!(summary(&report), "warning changed-store");
}

#[test]
fn store_services_whose_addresses_only_overlap_may_have_other_records() {
    let mut config = plugin();
    config["store"] = json!({ "redis": { "cluster": "store", "service": {} } });
    let file = |ports: &[u16]| {
        let addresses: Vec<SocketAddr> = ports
            .iter()
            .map(|port| ([127, 0, 0, 1], *port).into())
            .collect();
        let cluster =
            json!({ "name": "store", "load_assignment": { "endpoints": endpoints(&addresses) } });

        let mut file = parse_yaml(&dump(&[loaded("a", &config)]));
        let parts = file["configs"].as_array_mut().unwrap();
        parts.push(json!({ "static_clusters": [{ "cluster": cluster }] }));
        file.to_string()
    };

    // The numbers are the ports of the store services. Only their order may change.
    let old = file(&[1, 2]);
    for ports in [&[1][..], &[2, 3], &[1, 2, 3]] {
        let report = compare(&old, &file(ports));
        assert_eq!(summary(&report), "warning changed-store", "{ports:?}");
    }
    assert_eq!(summary(&compare(&old, &file(&[2, 1]))), "");
}

#[test]
fn the_native_table_can_grow_and_a_key_counts_by_its_value() {
    assert_the_native_table_can_grow();
    assert_a_hash_key_counts_by_its_value_and_not_by_its_variable();
}

fn assert_the_native_table_can_grow() {
    let native = |records: u32| {
        let mut config = plugin();
        config["store"]["shared_data"]["max_records"] = json!(records);
        let value = loaded("", &config)["configuration"].clone();
        let settings = json!({
            "@type": "type.googleapis.com/envoy.extensions.filters.http.dynamic_modules.v3.DynamicModuleFilter",
            "dynamic_module_config": { "name": "idempotency" }, "filter_name": "a", "filter_config": value,
        });
        json!({ "http_filters": [{ "name": "a", "typed_config": settings }] }).to_string()
    };

    // The native table keeps its records as it grows. It has none of the Wasm module's.
    assert_eq!(summary(&compare(&native(1000), &native(9000))), "");
    assert_eq!(
        summary(&compare(&dump(&[loaded("a", &plugin())]), &native(131_072))),
        "error changed-store"
    );
}

fn assert_a_hash_key_counts_by_its_value_and_not_by_its_variable() {
    // A dump whose VM has this hash key in this variable.
    let sealed = |variable: &str, key: &str| {
        let mut config = plugin();
        config["protect"] = json!({ "keys": [{ "id": "a", "env": "A" }], "seal_with": "a", "hash_key_env": variable });
        let mut plugin = loaded("a", &config);
        plugin["vm_config"]["environment_variables"] = json!({ "key_values": { variable: key } });
        dump(&[plugin])
    };
    assert_eq!(
        summary(&compare(&sealed("H", "11"), &sealed("OTHER", "11"))),
        ""
    );
    assert_eq!(
        summary(&compare(&sealed("H", "11"), &sealed("H", "22"))),
        "error changed-protect"
    );
}

#[test]
fn the_database_behind_the_store_service_counts() {
    let mut config = plugin();
    config["store"] = json!({ "redis": { "cluster": "store", "service": {} } });

    // The filter, and a store service on the database with this URL.
    let chart = |url: &str| {
        let container = json!({ "args": ["serve-store"], "env": [{ "name": "IDEMPOTENCY_STORE_URL", "value": url }] });
        let spec = json!({ "template": { "spec": { "containers": [container] } } });
        let deployment = format!(
            "---\napiVersion: apps/v1\nkind: Deployment\nmetadata: {{ name: store }}\nspec: {spec}\n"
        );
        wasm_plugin("a", &config) + &deployment
    };
    assert_eq!(
        summary(&compare(&chart("redis://a"), &chart("redis://a/2"))),
        "error changed-store"
    );

    // A dump doesn't show the database, so there is nothing to compare.
    assert_eq!(
        summary(&compare(
            &dump(&[loaded("shop.a", &config)]),
            &chart("redis://a")
        )),
        ""
    );

    let postgres = chart("postgres://u@a/d");
    for (other, expected) in [
        (chart("postgres://u@b/d"), "warning changed-store"),
        (chart("postgres://u@a/other"), "warning changed-store"),
        (
            chart("postgres://u@a/d?dbname=other"),
            "warning changed-store",
        ),
        (chart("redis://a"), "error changed-store"),
        (chart("postgresql://u@a/d?sslrootcert=ca.crt"), ""),
        (dump(&[loaded("shop.a", &config)]), ""),
    ] {
        assert_eq!(summary(&compare(&postgres, &other)), expected, "{other}");
        assert_eq!(summary(&compare(&other, &postgres)), expected, "{other}");
    }
}

#[test]
fn filters_are_paired_across_kinds_of_files() {
    let mut other = plugin();
    other["rules"] = json!([{ "name": "orders", "scope": [{ "header": "x-a" }] }]);
    let (pay, orders) = (wasm_plugin("a", &plugin()), wasm_plugin("b", &other));

    // The dump has the filter `a` in two listeners.
    let running = dump(&[
        loaded("shop.a", &plugin()),
        loaded("shop.b", &other),
        loaded("shop.a", &plugin()),
    ]);
    let both = format!("{orders}{pay}");

    // Each row has the old file, the new one, and the finding.
    #[rustfmt::skip]
    let rows = [
        (&running, &both, ""),
        (&running, &edited(&both, "x-a", "x-b"), "error changed-scope"),
        (&both, &pay, "error not-compared"),
        (&pay, &both, "error not-compared"),
        (&pay, &wasm_plugin("renamed", &plugin()), "error changed-store"),
        (&plugin().to_string(), &pay, "warning changed-store"),
        (&edited(&pay, "\"shared\"", "\"mistake\""), &pay, "error not-compared"),
    ];
    for (old, new, expected) in rows {
        let report = compare(old, new);
        assert_eq!(summary(&report), expected, "{old}\n{new}\n{report:#}");
    }
}
