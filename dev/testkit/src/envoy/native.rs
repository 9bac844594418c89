//! Converts an Envoy configuration from the Wasm module to the native one, so that every test, demo
//! and shipped file runs on both.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::configuration::blocks::{
    Execution, ExecutionAddress, NativeFilter, NativeModule, Plugin, Scalar,
};
use crate::envoy::config::grpc_lua;
use crate::merge::parse_yaml;
use crate::provided::built;

/// The variable by which Envoy finds a native module.
pub const SEARCH_PATH: &str = "ENVOY_DYNAMIC_MODULES_SEARCH_PATH";
/// The type of an HTTP filter in Wasm.
const WASM: &str = "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm";

/// Whether `make … HOST=…` selects the native module for Envoy `number` of a deployment.
pub fn is_asked_for(number: usize) -> bool {
    match std::env::var("IDEMPOTENCY_HOST").as_deref() {
        Err(_) | Ok("" | "wasm") => false,
        Ok("native") => true,
        Ok("mixed") => number % 2 == 1,
        Ok(host) => panic!("HOST={host}: expected wasm, native or mixed"),
    }
}

/// Returns the module's folder. Unless make names another, it is the build with fault injection.
pub fn folder() -> PathBuf {
    static FOLDER: LazyLock<PathBuf> =
        LazyLock::new(|| built(SEARCH_PATH, "build-native-hooks", "target/test-hooks"));
    FOLDER.clone()
}

/// Converts a bootstrap, a listener or a cluster. `redis`: the URL of the Redis at the end of the
/// link. `socket`: where the execution listener listens.
pub fn convert(part: &mut Value, redis: Option<&str>, socket: &Path) {
    let address = ExecutionAddress::Pipe(Scalar::from_path(socket));
    let listener = parse_yaml(
        &Execution {
            address,
            ..Execution::default()
        }
        .to_string(),
    );
    convert_in(part, redis, &listener);
}

fn convert_in(part: &mut Value, redis: Option<&str>, execution: &Value) {
    let leads_to = part.pointer("/address/envoy_internal_address/server_listener_name");
    // The Wasm module that frames the link's messages has no configuration.
    if part
        .pointer("/typed_config/@type")
        .is_some_and(|kind| kind == WASM)
        && part.pointer("/typed_config/config/configuration").is_some()
    {
        *part = filter(part, redis);
        return;
    }

    if leads_to == Some(&execution["name"]) {
        part["address"] = execution["address"].clone();
    } else if let Some(listener) = part.as_object_mut()
        && listener.get("name") == Some(&execution["name"])
        && listener.remove("internal_listener").is_some()
    {
        listener.insert("address".to_owned(), execution["address"].clone());
    }

    if let Some(filters) = part.get_mut("http_filters").and_then(Value::as_array_mut) {
        let lua = grpc_lua();
        filters.retain(|filter| {
            !is_body_reader(filter) && filter["typed_config"] != lua["typed_config"]
        });
        if let Some(at) = filters
            .iter()
            .rposition(|filter| filter["name"] == "envoy.filters.http.jwt_authn")
        {
            filters.insert(at + 1, claims_filter());
        }
    }

    match part {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| convert_in(item, redis, execution)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| convert_in(field, redis, execution)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The native module needs none.
fn is_body_reader(filter: &Value) -> bool {
    let value = &filter["typed_config"]["config"]["configuration"]["value"];
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    idempotency::config::is_body_reader(text.as_bytes())
}

/// The filter that copies the claims of `jwt_authn` to where the native module can read them.
pub fn claims_filter() -> Value {
    parse_yaml(include_str!("claims_filter.yaml"))
}

/// The URL of the Redis that the link of this configuration leads to.
pub fn redis_of(clusters: &Value) -> Option<String> {
    let named = |name: &str| {
        clusters
            .as_array()?
            .iter()
            .find(|cluster| cluster["name"] == name)
    };
    let redis = named("redis").or_else(|| named("redis-link"))?;
    let endpoint = &redis["load_assignment"]["endpoints"][0]["lb_endpoints"][0]["endpoint"];
    let address = &endpoint["address"]["socket_address"];
    Some(format!(
        "redis://{}:{}",
        address["address"].as_str()?,
        address["port_value"]
    ))
}

fn filter(wasm: &Value, redis: Option<&str>) -> Value {
    let native = NativeFilter {
        module: NativeModule::SearchPath,
        plugin: Plugin::new("{}"),
    };
    let mut filter = parse_yaml(&native.to_string());
    filter["name"] = wasm["name"].clone();

    let plugin = &wasm["typed_config"]["config"];
    let settings = &mut filter["typed_config"];
    settings["filter_name"] = plugin["name"].clone();
    settings["filter_config"] = plugin["configuration"].clone();
    // Both modules use the same metric names in tests.
    settings["dynamic_module_config"]["metrics_namespace"] = json!("wasmcustom");

    if let Some(redis) = redis {
        let configuration = &mut settings["filter_config"]["value"];
        // Some tests pass invalid JSON on purpose.
        let text = configuration
            .as_str()
            .and_then(|text| serde_json::from_str(text).ok());
        match text {
            Some(mut plugin) => {
                name_redis(&mut plugin, redis);
                *configuration = json!(plugin.to_string());
            }
            None => name_redis(configuration, redis),
        }
    }
    filter
}

/// Replaces the store's cluster with a URL.
fn name_redis(plugin: &mut Value, redis: &str) {
    if let Some(store) = plugin
        .pointer_mut("/store/redis")
        .and_then(Value::as_object_mut)
        && store.remove("cluster").is_some()
    {
        store.insert("url".to_owned(), json!(redis));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_shows_the_claims_filter_that_the_tests_run() {
        let page = crate::files::read("docs/reference/native.md");
        let blocks = page
            .split("```")
            .filter_map(|block| block.strip_prefix("yaml\n"));
        let shown: Vec<Value> = blocks
            .filter(|block| block.contains("set_filter_state"))
            .map(parse_yaml)
            .collect();
        assert_eq!(shown, [claims_filter()]);
    }
}
