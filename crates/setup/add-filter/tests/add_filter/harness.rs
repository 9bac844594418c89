//! A small bootstrap, and a way to protect it.

use envoy_templates::snippet::Entries;
use envoy_yaml::{File, Node};
use idempotency_add_filter::{AdminSettings, Error, Inserted, Insertion, insert};
use idempotency_check::{Finding, findings};
use serde_json::{Value, json};

/// The index of the listener for clients.
pub const FOR_CLIENTS: usize = 0;
/// The index of the execution listener, which `protect` adds for a detached rule.
pub const FOR_EXECUTIONS: usize = 1;

/// A bootstrap with one route, which has this retry policy, to a cluster with these further fields.
pub fn shop(retry_policy: &Value, cluster_fields: &Value) -> Value {
    let route = json!({"match": {"prefix": "/"}, "route": {"cluster": "shop", "retry_policy": retry_policy}});
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "shop",
        "route_config": {"virtual_hosts": [{"name": "shop", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "envoy.filters.http.router"}],
    });
    let listener = json!({
        "name": "ingress",
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": 10000}},
        "filter_chains": [{"filters": [{"name": "manager", "typed_config": manager}]}],
    });

    let mut cluster = cluster_fields.clone();
    cluster["name"] = json!("shop");
    cluster["load_assignment"] = json!({"cluster_name": "shop", "endpoints": []});
    json!({"static_resources": {"listeners": [listener], "clusters": [cluster]}})
}

/// The fields of a cluster that speaks HTTP/1, which is Envoy's default.
pub fn http1() -> Value {
    json!({})
}

pub fn http2() -> Value {
    json!({"http2_protocol_options": {}})
}

/// Adds a rule for `/payments/` with these further settings.
pub fn protect(bootstrap: &Value, rule: Value) -> Result<Inserted, Error> {
    protect_vouching(bootstrap, rule, &[])
}

/// Like `protect`, with `--vouch-for` for each of these names.
pub fn protect_vouching(bootstrap: &Value, rule: Value, names: &[&str]) -> Result<Inserted, Error> {
    protect_file(&json_file(bootstrap), rule, names)
}

/// Like `protect_vouching`, for a file in any format. The rule's scope is `shared` by default.
pub fn protect_file(file: &File, mut rule: Value, names: &[&str]) -> Result<Inserted, Error> {
    let vouched: Vec<String> = names.iter().map(ToString::to_string).collect();

    rule["name"] = json!("payments");
    rule["match"] = json!({"path": {"prefix": "/payments/"}});
    if rule["scope"].is_null() {
        rule["scope"] = json!("shared");
    }
    let mut plugin = json!({"store": {"shared_data": {}}, "rules": [rule]});
    if plugin["rules"][0]["execution"] == "detached" {
        plugin["execute_cluster"] = json!("idempotency-execute");
    }

    let json = plugin.to_string();
    let config = idempotency::config::load(json.as_bytes()).unwrap();
    let filter = Entries {
        config: &config,
        json: &json,
        is_native: false,
        module: "idempotency.wasm",
        skips_uncovered: false,
    };

    insert(
        file,
        &Insertion {
            filter,
            written_settings: &Node::NULL,
            store: None,
            store_notes: None,
            admin: AdminSettings::default(),
            vouched: &vouched,
            allowed: &[],
            listeners: &[],
            xds_files: &[],
        },
    )
}

/// The routes of the listener for clients, which is the first, or of the execution listener,
/// without the pause routes.
pub fn routes(inserted: &Inserted, listener: usize) -> Vec<Value> {
    let bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();
    let manager =
        &bootstrap["static_resources"]["listeners"][listener]["filter_chains"][0]["filters"][0];

    manager["typed_config"]["route_config"]["virtual_hosts"][0]["routes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|route| !is_pause(route))
        .cloned()
        .collect()
}

pub fn remove_pause_routes(bootstrap: &mut Value) {
    let routes = host(bootstrap, FOR_EXECUTIONS)["routes"].as_array_mut();
    routes.unwrap().retain(|route| !is_pause(route));
}

fn is_pause(route: &Value) -> bool {
    route["name"] == "idempotency_pause"
}

/// The settings that make a rule detached.
pub fn detached() -> Value {
    json!({"execution": "detached", "execute_timeout": "60s"})
}

/// The connection manager of the listener for clients, which is the first, or of the execution
/// listener.
pub fn manager(bootstrap: &mut Value, listener: usize) -> &mut Value {
    &mut bootstrap["static_resources"]["listeners"][listener]["filter_chains"][0]["filters"][0]["typed_config"]
}

/// The first route of this listener that is not a pause route.
pub fn first_route(bootstrap: &mut Value, listener: usize) -> &mut Value {
    let routes = host(bootstrap, listener)["routes"].as_array_mut().unwrap();

    routes.iter_mut().find(|route| !is_pause(route)).unwrap()
}

/// The first virtual host of this listener.
pub fn host(bootstrap: &mut Value, listener: usize) -> &mut Value {
    &mut manager(bootstrap, listener)["route_config"]["virtual_hosts"][0]
}

/// Whether the listener for clients and the execution listener have the retry guard.
pub fn guards(inserted: &Inserted) -> [bool; 2] {
    let mut bootstrap: Value = serde_json::from_str(&inserted.text).unwrap();

    // The guard is a Lua filter, so the result holds only for a shop without scripts of its own.
    [FOR_CLIENTS, FOR_EXECUTIONS].map(|listener| {
        manager(&mut bootstrap, listener)
            .to_string()
            .contains("lua.v3.Lua")
    })
}

/// What `validate` finds in this bootstrap.
pub fn findings_in(bootstrap: &Value) -> Vec<Finding> {
    findings(json_file(bootstrap)).unwrap()
}

fn json_file(bootstrap: &Value) -> File {
    File {
        name: "envoy.json".to_owned(),
        bytes: format!("{bootstrap:#}").into_bytes(),
    }
}
